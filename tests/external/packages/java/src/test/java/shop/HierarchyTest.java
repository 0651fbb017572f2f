package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;

import duramen.testing.Duramen;
import duramen.testing.EmbeddedDuramen;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.context.ApplicationContext;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.ContextHierarchy;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.junit.jupiter.SpringExtension;

/** Spring without Boot. */
@EmbeddedDuramen
@ExtendWith(SpringExtension.class)
@TestPropertySource("/application.properties")
@ContextHierarchy({
    @ContextConfiguration(classes = HierarchyTest.Parent.class),
    @ContextConfiguration(classes = HierarchyTest.Child.class),
})
class HierarchyTest {
    static class Parent {}

    static class Child {}

    @Test
    void parentAndChildShareTheNode(Duramen duramen, ApplicationContext child) {
        assertSame(duramen, child.getParent().getBean(Duramen.class));
        assertEquals(duramen.bootstrapServers(), child.getEnvironment().getProperty("spring.kafka.bootstrap-servers"));
    }
}
