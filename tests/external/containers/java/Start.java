import java.io.IOException;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Java's two modules, as ../modules.py describes. usage: Start IMAGE apache|confluent */
public class Start {
    public static void main(String[] arguments) throws IOException {
        var image = DockerImageName.parse(arguments[0]);
        if (arguments[1].equals("apache")) {
            try (var kafka = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"))) {
                kafka.withListener("kafka:19092").start();
                serve(kafka.getBootstrapServers());
            }
        } else {
            try (var kafka = new ConfluentKafkaContainer(image.asCompatibleSubstituteFor("confluentinc/cp-kafka"))) {
                kafka.start();
                serve(kafka.getBootstrapServers());
            }
        }
    }

    static void serve(String address) throws IOException {
        System.out.println("kafka " + address);
        System.in.readAllBytes();
    }
}
