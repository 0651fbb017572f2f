import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;

/** Kafka Streams: counts the numbers in a topic by their last digit, and ends once all are counted. */
public class Counts {
    public static void main(String[] arguments) throws InterruptedException, IOException {
        String nodes = arguments[0], topic = arguments[1], directory = arguments[3];
        long expected = Long.parseLong(arguments[2]);
        Properties settings = new Properties();
        if (arguments.length > 4) {
            settings.load(Files.newBufferedReader(Path.of(arguments[4])));
        }
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, "counts-" + topic);
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, nodes);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, directory);
        settings.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 500);
        settings.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        settings.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        Map<String, Long> counts = new ConcurrentHashMap<>();
        CountDownLatch isDone = new CountDownLatch(1);
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(topic)
                .groupBy((key, number) -> number.substring(number.length() - 1))
                .count()
                .toStream()
                .foreach((digit, count) -> {
                    counts.put(digit, count);
                    if (counts.values().stream().mapToLong(Long::longValue).sum() == expected) {
                        isDone.countDown();
                    }
                });
        try (KafkaStreams streams = new KafkaStreams(builder.build(), settings)) {
            streams.start();
            isDone.await();
        }
        System.out.println("counted " + expected);
    }
}
