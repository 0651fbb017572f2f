import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Java's producer, as lost_answers.py describes. */
public class Produce {
    public static void main(String[] arguments) throws ExecutionException, InterruptedException {
        Map<String, Object> settings =
                Map.of("bootstrap.servers", arguments[0], "enable.idempotence", arguments[2].equals("idempotent"));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            System.out.println(producer.send(new ProducerRecord<>(arguments[1], "paid")).get().offset());
        }
    }
}
