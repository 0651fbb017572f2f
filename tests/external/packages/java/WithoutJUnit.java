import duramen.testing.Duramen;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;

/** Needs nothing but duramen's jars. */
final class WithoutJUnit {
    public static void main(String[] arguments) throws Exception {
        Path log;
        try (Duramen duramen = Duramen.builder().topics("orders").start()) {
            duramen.kill(1);
            duramen.start(1);
            log = duramen.nodes().get(0).log();
            check(Files.exists(log), "the node has a log");
            if (System.getProperty("duramen.program") == null) {
                Path program = ProcessHandle.current().descendants().flatMap(child -> child.info().command().stream())
                    .map(Path::of).filter(path -> path.endsWith("duramen")).findFirst().orElseThrow();
                String mode = PosixFilePermissions.toString(Files.getPosixFilePermissions(program.getParent()));
                check(mode.equals("rwx------"), "only this user can reach the unpacked program");
            }
        }
        check(!Files.exists(log.getParent()), "close removes the directory");
    }

    private static void check(boolean holds, String claim) {
        if (!holds) {
            throw new AssertionError("not true: " + claim);
        }
    }
}
