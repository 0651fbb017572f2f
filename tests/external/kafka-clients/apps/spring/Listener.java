import java.io.FileReader;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.springframework.kafka.core.DefaultShareConsumerFactory;
import org.springframework.kafka.listener.AcknowledgingShareConsumerAwareMessageListener;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.ShareKafkaMessageListenerContainer;
import org.springframework.kafka.support.ShareAcknowledgment;

/** A worker; ../../shares/__main__.py says what it does: Listener BROKERS NAME explicit. */
public class Listener {
    static final long LOCK_NS = 4_000_000_000L;
    static String last = "";

    static void work(String job, int count, ShareAcknowledgment acknowledgment) {
        String delivery = job + " " + count;
        // A renewed record is passed again.
        if (delivery.equals(last) && job.equals("renew")) {
            return;
        }
        System.out.println("job " + (last = delivery));
        if (delivery.equals("die 1")) {
            Runtime.getRuntime().halt(0);
        } else if (delivery.equals("once 1") || job.equals("release")) {
            acknowledgment.release();
        } else if (job.equals("reject")) {
            acknowledgment.reject();
        } else if (job.equals("renew")) {
            acknowledgment.renew();
            new Thread(() -> finishLater(acknowledgment)).start();
        } else {
            LockSupport.parkNanos(delivery.equals("slow 1") ? LOCK_NS * 3 / 2 : 0);
            acknowledgment.acknowledge();
        }
    }

    static void finishLater(ShareAcknowledgment acknowledgment) {
        for (int renewals = 0; renewals < 8; renewals++) {
            LockSupport.parkNanos(LOCK_NS / 5);
            acknowledgment.renew();
        }
        System.out.println("job renewed");
        acknowledgment.acknowledge();
    }

    public static void main(String[] arguments) throws Exception {
        var security = new Properties();
        if (System.getenv("CLIENT_PROPERTIES") != null) {
            security.load(new FileReader(System.getenv("CLIENT_PROPERTIES")));
        }
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        security.forEach((name, value) -> settings.put((String) name, value));
        settings.put("key.deserializer", StringDeserializer.class);
        settings.put("value.deserializer", StringDeserializer.class);
        ContainerProperties listener = new ContainerProperties(arguments[1]);
        listener.setGroupId(arguments[1]);
        listener.setShareAckMode(ContainerProperties.ShareAckMode.MANUAL);
        listener.setMessageListener((AcknowledgingShareConsumerAwareMessageListener<String, String>)
                (record, ack, consumer) -> work(record.value(), record.deliveryCount().orElseThrow(), ack));
        new ShareKafkaMessageListenerContainer<>(new DefaultShareConsumerFactory<>(settings), listener).start();
    }
}
