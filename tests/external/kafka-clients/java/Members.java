import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Members of a group, each of which leaves after a while and is replaced. ../consumer_groups.py says what they
 * print. Any error but a refused commit ends the process.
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
                    new Members(prefix + life).run(arguments[0], arguments[1], arguments[2], Path.of(arguments[5]));
                }
            }).start();
        }
    }

    private static String read(Path file) {
        try {
            return Files.readString(file);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private void run(String nodes, String topic, String group, Path protocolFile) {
        String protocol = read(protocolFile);
        boolean isClassic = !protocol.equals("consumer");
        System.out.print("uses " + name.substring(0, name.lastIndexOf('.')) + " " + protocol + "\n");
        Map<String, Object> settings = new HashMap<>(Map.of(
                "bootstrap.servers", nodes,
                "group.id", group,
                "group.protocol", isClassic ? "classic" : "consumer",
                "auto.offset.reset", "none",
                "enable.auto.commit", false,
                "fetch.min.bytes", 100_000));
        if (isClassic) {
            Class<?> assignor = protocol.equals("range") ? RangeAssignor.class : CooperativeStickyAssignor.class;
            settings.put("partition.assignment.strategy", assignor.getName());
        }
        ThreadLocalRandom random = ThreadLocalRandom.current();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (isClassic || random.nextBoolean()) {
                consumer.subscribe(List.of(topic), this);
            } else {
                consumer.subscribe(new SubscriptionPattern(topic + ".*"), this);
            }
            long end = System.nanoTime() + Duration.ofSeconds(random.nextLong(20, 60)).toNanos();
            while (System.nanoTime() < end && read(protocolFile).equals(protocol)) {
                for (var record : consumer.poll(Duration.ofMillis(500))) {
                    System.out.print(record.partition() + " " + record.offset() + "\n");
                }
                try {
                    consumer.commitSync();
                } catch (CommitFailedException | RebalanceInProgressException | RetriableException refused) {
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
