package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import duramen.testing.Duramen;
import duramen.testing.EmbeddedDuramen;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Import;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.test.annotation.DirtiesContext;

@SpringBootTest
@DirtiesContext
@Import(FailoverTest.Listener.class)
@EmbeddedDuramen(nodes = 3, topics = "orders:3")
class FailoverTest {
    static class Listener {
        final BlockingQueue<String> received = new LinkedBlockingQueue<>();

        @KafkaListener(topics = "orders", groupId = "billing")
        void on(String order) {
            received.add(order);
        }
    }

    @Autowired KafkaTemplate<String, String> kafka;
    @Autowired Listener listener;
    private final Set<String> sent = new HashSet<>();
    private final Set<String> received = new HashSet<>();

    @Test
    void theListenerGetsAllRecordsThroughAKillAndAStop(Duramen duramen) throws Exception {
        round();
        duramen.kill(1);
        assertFalse(duramen.nodes().get(0).running());
        round();
        duramen.start(1);
        // From here on a majority needs the restarted node.
        duramen.stop(2);
        round();
        assertEquals(9, received.size());
    }

    private void round() throws Exception {
        for (int partition = 0; partition < 3; partition++) {
            String order = "order " + sent.size();
            kafka.send("orders", partition, null, order).get();
            sent.add(order);
        }
        while (!received.equals(sent)) {
            received.add(listener.received.take());
        }
    }
}
