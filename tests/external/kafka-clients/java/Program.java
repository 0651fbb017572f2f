import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ExecutionException;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Java's client, for the commands that Kafka's tools lack: ../programs.py says what they do. */
public class Program {
    public static void main(String[] arguments) throws IOException, InterruptedException {
        List<String> rest = List.of(arguments).subList(3, arguments.length);
        if (arguments[0].equals("read")) {
            read(arguments[1], arguments[2], rest.get(0), rest.subList(1, rest.size()));
        } else {
            transact(arguments[1], arguments[2], rest.isEmpty() ? "unused" : rest.get(0));
        }
    }

    static KafkaConsumer<String, String> consumer(Map<String, Object> settings) {
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static void read(String nodes, String topic, String isolation, List<String> starts) {
        var consumer = consumer(
                Map.of("bootstrap.servers", nodes, "isolation.level", isolation, "auto.offset.reset", "none"));
        var partitions = IntStream.range(0, starts.size()).mapToObj(n -> new TopicPartition(topic, n)).toList();
        consumer.assign(partitions);
        partitions.forEach(one -> consumer.seek(one, Long.parseLong(starts.get(one.partition()))));
        var ends = consumer.endOffsets(partitions);
        while (true) {
            for (var one : consumer.poll(Duration.ofMillis(100))) {
                String value = Objects.requireNonNullElse(one.value(), "NULL");
                System.out.println(one.partition() + " " + one.offset() + " " + one.key() + " " + value);
            }
            for (var one : partitions) {
                if (ends.containsKey(one) && consumer.position(one) >= ends.get(one)) {
                    System.out.println("end " + one.partition() + " " + ends.remove(one));
                }
            }
        }
    }

    static void transact(String nodes, String topic, String group) throws IOException, InterruptedException {
        var settings = new HashMap<String, Object>(
                Map.of("bootstrap.servers", nodes, "transactional.id", topic, "transaction.timeout.ms", 300_000));
        // A PEM file with a client's key and certificate, and one with the CA.
        if (System.getenv("TLS_IDENTITY") != null) {
            settings.putAll(Map.of("security.protocol", "SSL", "ssl.keystore.type", "PEM", "ssl.truststore.type", "PEM"));
            settings.put("ssl.keystore.location", System.getenv("TLS_IDENTITY"));
            settings.put("ssl.truststore.location", System.getenv("TLS_CA"));
        }
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        var member = consumer(Map.of("bootstrap.servers", nodes, "group.id", group)).groupMetadata();
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            String[] words = line.split(" ");
            try {
                switch (words[0]) {
                    case "init" -> producer.initTransactions();
                    case "begin" -> producer.beginTransaction();
                    case "send" ->
                        producer.send(new ProducerRecord<>(topic, Integer.valueOf(words[1]), words[2], words[2])).get();
                    case "position" -> producer.sendOffsetsToTransaction(
                            Map.of(new TopicPartition(group, 0), new OffsetAndMetadata(Long.parseLong(words[1]))),
                            member);
                    case "commit" -> producer.commitTransaction();
                    case "abort" -> producer.abortTransaction();
                    default -> throw new IllegalArgumentException(line);
                }
                System.out.println("ok");
            } catch (KafkaException | IllegalStateException | ExecutionException error) {
                System.out.println(error);
            }
        }
    }
}
