package plain;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import duramen.testing.Duramen;
import duramen.testing.DuramenException;
import duramen.testing.EmbeddedDuramen;
import duramen.testing.Fault;
import duramen.testing.Fault.Request;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;

/** A program for the library of commit f550718c, which must work with every later release. It calls every method. */
@EmbeddedDuramen(nodes = 1, topics = "orders:2", flags = {}, env = "DURAMEN_KAFKA_NUM_PARTITIONS=2")
class ReleasedTest {
    @Test
    void faultsAreAddedListedAndCleared(Duramen duramen) {
        duramen.addFault(Fault.error(Request.PRODUCE, "NOT_LEADER_OR_FOLLOWER").times(2).topic("orders").clientId("c"));
        duramen.addFault(1, Fault.delay(Request.FETCH, Duration.ofSeconds(1)));
        duramen.addFault(Fault.loseAnswer(Request.OFFSET_COMMIT));
        duramen.addFault(Fault.disconnect(Request.HEARTBEAT));
        duramen.addFault(Fault.disconnect(Request.END_TXN));
        assertEquals(List.of(0L, 0L, 0L, 0L, 0L), duramen.faults(1).stream().map(Fault::fired).toList());
        duramen.clearFaults();
        assertEquals(List.of(), duramen.faults());
    }

    @Test
    void aClusterIsBuiltKilledAndStopped() {
        Duramen.Builder builder = Duramen.builder().nodes(1).topics("orders").flags().env("DURAMEN_NODE_SHARDS=1");
        try (Duramen duramen = builder.start()) {
            Duramen.Node node = duramen.nodes().get(0);
            var expected = new Duramen.Node(1, true, node.kafka(), node.rpc(), node.http(), node.dataDir(), node.log());
            assertEquals(expected, node);
            assertTrue(Files.isDirectory(node.dataDir()));
            assertEquals(node.kafka(), duramen.bootstrapServers());
            assertEquals("http://" + node.http(), duramen.schemaRegistryUrl());
            duramen.kill(node.id());
            duramen.start(1);
            duramen.stop(1);
            assertFalse(duramen.nodes().get(0).running());
            assertThrows(DuramenException.class, () -> duramen.faults(1));
        }
    }
}
