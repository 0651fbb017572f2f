package plain;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import duramen.testing.Duramen;
import duramen.testing.DuramenException;
import duramen.testing.EmbeddedDuramen;
import duramen.testing.Fault;
import duramen.testing.Fault.Request;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

@EmbeddedDuramen(topics = "orders")
class WithoutSpringTest {
    static Duramen outer;
    static Duramen inner;

    @BeforeAll
    static void springIsMissing(Duramen duramen) {
        assertThrows(ClassNotFoundException.class, () -> Class.forName("org.springframework.core.SpringVersion"));
        outer = duramen;
    }

    @AfterAll
    static void nodesEndWithTheirClass() {
        assertFalse(Files.exists(inner.nodes().get(0).dataDir()));
        assertTrue(Files.exists(outer.nodes().get(0).dataDir()));
        failsWith("closed", () -> inner.kill(1));
    }

    static KafkaProducer<String, String> producer(Duramen duramen) {
        return new KafkaProducer<>(Map.of("bootstrap.servers", duramen.bootstrapServers(), "enable.idempotence", false),
            new StringSerializer(), new StringSerializer());
    }

    static void failsWith(String text, Executable action) {
        String message = assertThrows(DuramenException.class, action).getMessage();
        assertTrue(message.contains(text), message);
    }

    @Test
    @Order(1)
    void aLostAnswerMakesAPlainProducerStoreTwice(Duramen duramen) throws Exception {
        duramen.addFault(Fault.loseAnswer(Request.PRODUCE));
        try (var producer = producer(duramen)) {
            assertEquals(1, producer.send(new ProducerRecord<>("orders", "one book")).get().offset());
        }
        assertEquals(1, duramen.faults().get(0).fired());
    }

    @Test
    @Order(2)
    void theNextTestHasTheSameNodeWithoutFaults(Duramen duramen) {
        assertSame(outer, duramen);
        assertEquals(List.of(), duramen.faults());
    }

    @Test
    void faultsAreListedAndCleared(Duramen duramen) {
        var faults = List.of(
            Fault.error(Request.PRODUCE, "NOT_LEADER_OR_FOLLOWER").times(3).topic("orders"),
            Fault.delay(Request.FETCH, Duration.ofSeconds(2)).times(1).clientId("a \"café\" \\ \t"),
            Fault.loseAnswer(Request.OFFSET_COMMIT).times(1),
            Fault.disconnect(Request.HEARTBEAT).times(1),
            Fault.disconnect(Request.END_TXN).times(1));
        faults.forEach(duramen::addFault);
        assertEquals(faults.toString(), duramen.faults(1).toString().replace("\"fired\":0,", ""));
        duramen.clearFaults();
        assertEquals(List.of(), duramen.faults());
        failsWith("no such error", () -> duramen.addFault(Fault.error(Request.PRODUCE, "NO_SUCH_ERROR")));
        failsWith("node 2 is not running", () -> duramen.addFault(2, faults.get(0)));
    }

    @Test
    void aFailedStartShowsTheReason(Duramen duramen) throws Exception {
        failsWith("--no-such-flag", () -> Duramen.builder().flags("--no-such-flag").start());
        failsWith("num_partitions is \"x\"", () -> Duramen.builder().env("DURAMEN_KAFKA_NUM_PARTITIONS=x").start());
        duramen.kill(1);
        int port = Integer.parseInt(duramen.bootstrapServers().split(":")[1]);
        try (var taken = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
            assertTrue(taken.isBound());
            failsWith("in use", () -> duramen.start(1));
        }
    }

    @Nested
    class WithoutAnnotation {
        @Test
        void sharesTheNodeWhichHasNoVariableOfTheJvm(Duramen duramen) {
            assertSame(outer, duramen);
            assertEquals("5", System.getenv("DURAMEN_KAFKA_NUM_PARTITIONS"));
            try (var producer = producer(duramen)) {
                assertEquals(1, producer.partitionsFor("new").size());
            }
        }
    }

    @Nested
    @EmbeddedDuramen(env = "DURAMEN_KAFKA_NUM_PARTITIONS=3")
    class WithAnnotation {
        @Test
        void hasItsOwnNode(Duramen duramen) {
            inner = duramen;
            assertNotSame(outer, duramen);
            try (var producer = producer(duramen)) {
                assertEquals(3, producer.partitionsFor("new").size());
            }
        }
    }
}
