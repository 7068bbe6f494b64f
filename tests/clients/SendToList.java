import java.util.Properties;
import javax.mail.Message;
import javax.mail.Session;
import javax.mail.Transport;
import javax.mail.internet.MimeMessage;

/** Sends a message with JavaMail's defaults. Arguments: port, subject, and the recipients with commas between them. */
class SendToList {
    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.put("mail.smtp.host", "127.0.0.1");
        properties.put("mail.smtp.port", arguments[0]);
        properties.put("mail.smtp.localhost", "app.corp.example");
        MimeMessage message = new MimeMessage(Session.getInstance(properties));
        message.setFrom("mon@corp.example");
        message.setRecipients(Message.RecipientType.TO, arguments[2]);
        message.setSubject(arguments[1]);
        message.setText("disk full");
        Transport.send(message);
    }
}
