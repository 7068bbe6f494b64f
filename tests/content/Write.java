import java.util.Properties;
import javax.mail.Message;
import javax.mail.Session;
import javax.mail.Transport;
import javax.mail.internet.MimeBodyPart;
import javax.mail.internet.MimeMessage;
import javax.mail.internet.MimeMultipart;

/** Sends a message with UTF-8 in its header and long lines to $PORT, with JavaMail. */
class Write {
    public static void main(String[] arguments) throws Exception {
        String size = "Gr\u00f6\u00dfe";
        Properties properties = new Properties();
        properties.put("mail.smtp.host", "127.0.0.1");
        properties.put("mail.smtp.port", System.getenv("PORT"));
        properties.put("mail.mime.allowutf8", "true");
        MimeMessage message = new MimeMessage(Session.getInstance(properties));
        message.setFrom(size + " <scan@corp.example>");
        message.setRecipients(Message.RecipientType.TO, "a@partner.example");
        message.setHeader("Subject", size);
        MimeMultipart parts = new MimeMultipart();
        for (String encoding : new String[] {"8bit", "quoted-printable", "base64"}) {
            MimeBodyPart part = new MimeBodyPart();
            part.setText(("UNH+" + size + "'").repeat(300), "utf-8");
            part.setFileName(size + ".edi");
            part.setHeader("Content-Transfer-Encoding", encoding);
            parts.addBodyPart(part);
        }
        message.setContent(parts);
        Transport.send(message);
    }
}
