import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.LongSerializer;

/** Java's client in ../restarts.py: writes 500 records a second, and times each until a member of a group has read it. */
public class Steady {
    static final int RATE = 500;
    static final int PARTITIONS = 12;
    static final String TOPIC = "steady";

    /** Takes the nodes' addresses and the seconds. */
    public static void main(String[] arguments) {
        int records = RATE * Integer.parseInt(arguments[1]);
        Map<String, Object> member =
                Map.of("bootstrap.servers", arguments[0], "group.id", TOPIC, "auto.offset.reset", "earliest");
        Map<String, Object> writer = Map.of("bootstrap.servers", arguments[0]);
        try (var producer = new KafkaProducer<>(writer, new LongSerializer(), new LongSerializer());
                var consumer = new KafkaConsumer<>(member, new LongDeserializer(), new LongDeserializer())) {
            consumer.subscribe(List.of(TOPIC));
            for (int partition = 0; partition < PARTITIONS; partition++) {
                producer.send(new ProducerRecord<>(TOPIC, partition, 0L, 0L));
            }
            for (int read = 0; read < PARTITIONS; ) {
                read += consumer.poll(Duration.ofSeconds(1)).count();
            }
            new Thread(() -> write(producer, records)).start();
            var delays = new HashMap<Long, Long>();
            while (delays.size() < records) {
                for (var one : consumer.poll(Duration.ofSeconds(1))) {
                    if (one.value() != 0) {
                        delays.putIfAbsent(one.key(), (System.nanoTime() - one.value()) / 1_000_000);
                    }
                }
            }
            var ordered = delays.values().stream().sorted().toList();
            System.out.printf(
                    "{\"max_ms\": %d, \"p99_ms\": %d}%n", ordered.get(records - 1), ordered.get(records * 99 / 100));
        }
    }

    static void write(KafkaProducer<Long, Long> producer, int records) {
        long start = System.nanoTime();
        for (long number = 0; number < records; number++) {
            long due = start + number * 1_000_000_000 / RATE;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            producer.send(new ProducerRecord<>(TOPIC, number, due));
        }
    }
}
