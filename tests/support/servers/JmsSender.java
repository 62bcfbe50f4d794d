import jakarta.jms.*;
import java.nio.charset.StandardCharsets;
import java.util.*;
import org.apache.activemq.ActiveMQConnectionFactory;

/** Sends each kind of JMS message to its own queue `jms.KIND`, with the text "behind" after it.
 *  Arguments: the URL, the URL of a connection that compresses, user, password. */
public class JmsSender {
    record Order(String id) implements java.io.Serializable {}

    static Session session;

    public static void main(String[] words) throws Exception {
        try (Connection plain = new ActiveMQConnectionFactory(words[0]).createConnection(words[2], words[3]);
             Connection packing = new ActiveMQConnectionFactory(words[1]).createConnection(words[2], words[3])) {
            session = plain.createSession(false, Session.AUTO_ACKNOWLEDGE);
            sendTextsAndBytes();
            sendOtherKinds();
            session = packing.createSession(false, Session.AUTO_ACKNOWLEDGE);
            send("packed-bytes", bytes("0123456789".repeat(30_000).getBytes()));
            send("packed-text", session.createTextMessage("Müller 789".repeat(30_000)));
        }
    }

    static void sendTextsAndBytes() throws JMSException {
        String xml = "<?xml version=\"1.0\" encoding=\"%s\"?><name>%s</name>";
        send("xml-text", session.createTextMessage(xml.formatted("windows-1251", "Müller")));
        send("xml-bytes", bytes(xml.formatted("ISO-8859-1", "Jäger").getBytes(StandardCharsets.ISO_8859_1)));
        send("xml-bytes-like-utf-8", bytes(xml.formatted("ISO-8859-1", "Ã¼").getBytes(StandardCharsets.ISO_8859_1)));
        send("reply-xml", session.createTextMessage(xml.formatted("windows-1251", "Müller")));
        send("nul", session.createTextMessage("\0\0 0042 ACME\0DE 12500\0 EUR\0"));
        send("nul-lf", session.createTextMessage("first\0\nSECOND\0\nthird\n"));
        send("emoji", session.createTextMessage("ok \uD83D\uDE00"));
        send("nul-bytes", bytes(new byte[] {0}));
        send("empty-text", session.createTextMessage(""));
    }

    static void sendOtherKinds() throws JMSException {
        for (int size : new int[] {1, 2, 12}) send("map-" + size, map(size, "007"));
        send("object", session.createObjectMessage("A-4711"));
        send("own-object", session.createObjectMessage(new Order("A-4711")));
        for (Object first : List.of("A-4711", 7L)) {
            StreamMessage stream = session.createStreamMessage();
            stream.writeObject(first);
            stream.writeString("rest");
            send("stream-" + first.getClass().getSimpleName().toLowerCase(), stream);
        }
        send("reply-map", map(2, "007"));
        send("reply-object", session.createObjectMessage("A-4711"));
        Message signal = session.createMessage();
        signal.setStringProperty("event", "closed");
        send("signal", signal);
        Message traced = session.createTextMessage("traced");
        traced.setStringProperty("trace", "x".repeat(200_000));
        send("long-header", traced);
    }

    static Message bytes(byte[] content) throws JMSException {
        BytesMessage message = session.createBytesMessage();
        message.writeBytes(content);
        return message;
    }

    static Message map(int size, String value) throws JMSException {
        MapMessage message = session.createMapMessage();
        for (int number = 0; number < size; number++) message.setString("key" + number, value);
        return message;
    }

    static void send(String kind, Message message) throws JMSException {
        MessageProducer producer = session.createProducer(session.createQueue("jms." + kind));
        message.setJMSCorrelationID(kind.startsWith("reply") ? "request" : null);
        producer.send(message);
        producer.send(session.createTextMessage("behind"));
    }
}
