import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.kafka.transaction.KafkaTransactionManager;

/** Passes "numbers" on to "relayed" in transactions. Each tenth fails once, after it was sent: Relay BROKERS. */
public class Relay {
    public static void main(String[] arguments) {
        Map<String, Object> brokers = Map.of("bootstrap.servers", arguments[0]);
        var producers = new DefaultKafkaProducerFactory<>(brokers, new StringSerializer(), new StringSerializer());
        // What Spring Boot does for spring.kafka.producer.transaction-id-prefix.
        producers.setTransactionIdPrefix("relay-");
        var template = new KafkaTemplate<>(producers);

        Set<String> failed = new HashSet<>();
        ContainerProperties listener = new ContainerProperties("numbers");
        listener.setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers));
        listener.setMessageListener((MessageListener<String, String>) record -> {
            template.send("relayed", record.value()).join();
            if (record.value().endsWith("0") && failed.add(record.value())) {
                throw new IllegalStateException("the planned failure");
            }
        });
        Map<String, Object> settings =
                Map.of("bootstrap.servers", arguments[0], "group.id", "relay", "auto.offset.reset", "earliest");
        var consumers = new DefaultKafkaConsumerFactory<>(settings, new StringDeserializer(), new StringDeserializer());
        new KafkaMessageListenerContainer<>(consumers, listener).start();
    }
}
