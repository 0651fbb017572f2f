package plain;

import duramen.testing.EmbeddedDuramen;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;

/** .ci/check maven runs it by itself, and kills it. */
@EmbeddedDuramen(nodes = 3)
class HoldsNodesUntilKilled {
    @Test
    void holds() throws Exception {
        Files.writeString(Path.of(System.getenv("HOLDING")), Long.toString(ProcessHandle.current().pid()));
        Thread.currentThread().join();
    }
}
