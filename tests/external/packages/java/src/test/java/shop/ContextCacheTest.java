package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import duramen.testing.Duramen;
import duramen.testing.EmbeddedDuramen;
import java.nio.file.Files;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.test.annotation.DirtiesContext;

/** The inner classes are test classes of their own, and run in the order of their names. */
class ContextCacheTest {
    static Duramen first;

    @Nested
    @SpringBootTest
    @EmbeddedDuramen(topics = "cached")
    class Class1 {
        @Test
        void storesARecordAndLeavesItsNodeDead(Duramen duramen, @Autowired KafkaTemplate<String, String> kafka)
            throws Exception {
            first = duramen;
            kafka.send("cached", "first").get();
            duramen.kill(1);
        }
    }

    @Nested
    @SpringBootTest
    @EmbeddedDuramen(topics = "cached:2")
    class Class2 {
        @Test
        void anotherAnnotationGetsOtherNodes(Duramen duramen, @Autowired KafkaTemplate<String, String> kafka) {
            assertNotSame(first, duramen);
            assertEquals(2, kafka.partitionsFor("cached").size());
        }
    }

    @Nested
    @SpringBootTest
    @EmbeddedDuramen(topics = "cached")
    class Class3 {
        @Test
        @Order(1)
        @DirtiesContext
        void anEqualAnnotationSharesThem(@Autowired Duramen duramen, @Autowired KafkaTemplate<String, String> kafka)
            throws Exception {
            assertSame(first, duramen);
            assertEquals(1, kafka.send("cached", "second").get().getRecordMetadata().offset());
            assertTrue(Files.exists(first.nodes().get(0).dataDir()));
        }

        @Test
        @Order(2)
        void aDirtyContextTakesItsNodesAlong(Duramen duramen, @Autowired KafkaTemplate<String, String> kafka)
            throws Exception {
            assertNotSame(first, duramen);
            assertFalse(Files.exists(first.nodes().get(0).dataDir()));
            assertEquals(0, kafka.send("cached", "first").get().getRecordMetadata().offset());
        }
    }
}
