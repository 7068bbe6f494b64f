import java.util.Properties;
import javax.mail.Message;
import javax.mail.Session;
import javax.mail.Transport;
import javax.mail.internet.MimeMessage;

/** Sends a message with JavaMail, as the system properties say. Arguments: subject, size in lines, user, password. */
class OldDevice {
    public static void main(String[] arguments) throws Exception {
        Properties properties = System.getProperties();
        properties.put("mail.smtp.host", "127.0.0.1");
        properties.put("mail.smtp.localhost", "device.example");
        properties.put("mail.smtp.ssl.trust", "*");
        MimeMessage message = new MimeMessage(Session.getInstance(properties));
        message.setFrom("scan@corp.example");
        message.setRecipients(Message.RecipientType.TO, "a@partner.example");
        message.setSubject(arguments[0]);
        message.setText("A line of a scan.\n".repeat(Integer.parseInt(arguments[1])));
        if (arguments[2].isEmpty()) {
            Transport.send(message);
        } else {
            Transport.send(message, arguments[2], arguments[3]);
        }
    }
}
