import java.io.FileInputStream;
import java.io.IOException;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;

/**
 * Counts "numbers" by their last digit, exactly once, and writes each count to "counts": Tally BROKERS STATE [SETTINGS].
 * The file SETTINGS overrides settings, and can name other topics as tally.input and tally.output.
 */
public class Tally {
    public static void main(String[] arguments) throws IOException {
        Properties settings = new Properties();
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, "tally");
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[1]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        settings.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        settings.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        settings.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        // The next start waits this long for the place of a killed one.
        settings.put(StreamsConfig.consumerPrefix("session.timeout.ms"), 15_000);
        if (arguments.length > 2) {
            try (FileInputStream file = new FileInputStream(arguments[2])) {
                settings.load(file);
            }
        }

        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(settings.getProperty("tally.input", "numbers"))
                .groupBy((key, number) -> number.substring(number.length() - 1), Grouped.as("digits"))
                .count(Materialized.as("total"))
                .toStream()
                .mapValues(count -> count.toString())
                .to(settings.getProperty("tally.output", "counts"));
        new KafkaStreams(builder.build(), settings).start();
    }
}
