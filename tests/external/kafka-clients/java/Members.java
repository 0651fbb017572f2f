import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Members with group.protocol=consumer, each of which leaves after a while and is replaced. ../consumer_groups.py says
 * what they print. Any error but a refused commit ends the process.
 */
public class Members implements ConsumerRebalanceListener {
    private final String name;

    private Members(String name) {
        this.name = name;
    }

    public static void main(String[] arguments) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        for (int place = 0; place < Integer.parseInt(arguments[4]); place++) {
            String prefix = arguments[3] + "." + place + ".";
            new Thread(() -> {
                for (int life = 0; ; life++) {
                    new Members(prefix + life).run(arguments[0], arguments[1], arguments[2]);
                }
            }).start();
        }
    }

    private void run(String nodes, String topic, String group) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", nodes,
                "group.id", group,
                "group.protocol", "consumer",
                "auto.offset.reset", "none",
                "enable.auto.commit", false,
                "fetch.min.bytes", 100_000);
        ThreadLocalRandom random = ThreadLocalRandom.current();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (random.nextBoolean()) {
                consumer.subscribe(List.of(topic), this);
            } else {
                consumer.subscribe(new SubscriptionPattern(topic + ".*"), this);
            }
            long end = System.nanoTime() + Duration.ofSeconds(random.nextLong(20, 60)).toNanos();
            while (System.nanoTime() < end) {
                for (var record : consumer.poll(Duration.ofMillis(500))) {
                    System.out.print(record.partition() + " " + record.offset() + "\n");
                }
                try {
                    consumer.commitSync();
                } catch (CommitFailedException | RetriableException refused) {
                    System.err.println("no commit: " + refused);
                }
            }
        }
    }

    private void note(String event, Collection<TopicPartition> partitions) {
        for (TopicPartition at : partitions) {
            System.out.print(event + " " + name + " " + at.partition() + " " + System.nanoTime() + "\n");
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        note("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        note("revoked", partitions);
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        note("lost", partitions);
    }
}
