import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A worker; ../../shares/__main__.py says what it does: Worker BROKERS NAME explicit|implicit. */
public class Worker {
    static final int LOCK_MS = 4000;

    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        if (System.getenv("CLIENT_PROPERTIES") != null) {
            settings.load(new FileReader(System.getenv("CLIENT_PROPERTIES")));
        }
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("group.id", arguments[1]);
        settings.put("share.acknowledgement.mode", arguments[2]);
        boolean isExplicit = arguments[2].equals("explicit");
        settings.put("share.acquire.mode", isExplicit ? "record_limit" : "batch_optimized");
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(arguments[1]));
        String last = "";
        int renewals = 0;
        while (true) {
            for (var record : consumer.poll(Duration.ofMillis(200))) {
                String job = record.value(), delivery = job + " " + record.deliveryCount().orElseThrow();
                // A renewed record is returned again.
                if (!delivery.equals(last) || !job.equals("renew")) {
                    System.out.println("job " + delivery);
                }
                last = delivery;
                var kind = job.equals("reject") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
                if (delivery.equals("die 1")) {
                    Runtime.getRuntime().halt(0);
                } else if (delivery.equals("slow 1")) {
                    Thread.sleep(LOCK_MS * 3 / 2);
                } else if (delivery.equals("once 1") || job.equals("release")) {
                    kind = AcknowledgeType.RELEASE;
                } else if (job.equals("renew") && renewals++ < 8) {
                    Thread.sleep(LOCK_MS / 5);
                    kind = AcknowledgeType.RENEW;
                } else if (job.equals("renew")) {
                    System.out.println("job renewed");
                }
                if (isExplicit) {
                    consumer.acknowledge(record, kind);
                    consumer.commitSync();
                }
            }
        }
    }
}
