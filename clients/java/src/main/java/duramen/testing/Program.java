package duramen.testing;

import java.io.IOException;
import java.io.InputStream;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;

/** Finds the program: the one that the property {@code duramen.program} names, or that of the platform's jar. */
final class Program {
    private static final String OVERRIDE = "name a program with -Dduramen.program=PATH";

    private static Path unpacked;
    /** Removes the unpacked program when its standard input closes. Referenced, so that only the JVM's end does so. */
    private static Process remover;

    private Program() {}

    static synchronized String path() {
        String named = System.getProperty("duramen.program");
        if (named != null) {
            return named;
        }
        String platform = platform(System.getProperty("os.name"), System.getProperty("os.arch"));
        if (unpacked == null) {
            unpacked = unpack(platform);
        }
        return unpacked.toString();
    }

    /** In a session of its own, a process outlives a kill of the JVM's process group, and can clean up. */
    static ProcessBuilder detached(List<String> command) {
        var line = new ArrayList<>(command);
        Stream.of("/usr/bin/setsid", "/bin/setsid").filter(setsid -> Files.isExecutable(Path.of(setsid)))
            .findFirst().ifPresent(setsid -> line.add(0, setsid));
        return new ProcessBuilder(line);
    }

    private static String platform(String system, String processor) {
        String first = system.equals("Linux") ? "linux" : system.startsWith("Mac") ? "macos" : null;
        String second = switch (processor) {
            case "amd64", "x86_64" -> "x86_64";
            case "aarch64", "arm64" -> "arm64";
            default -> null;
        };
        if (first == null || second == null) {
            throw new DuramenException("duramen has no package for " + system + " on " + processor
                + ", only for linux-x86_64, linux-arm64, macos-x86_64 and macos-arm64: use one, or " + OVERRIDE);
        }
        return first + "-" + second;
    }

    private static Path unpack(String platform) {
        try (InputStream packed = Program.class.getResourceAsStream("/duramen/bin/" + platform + "/duramen")) {
            if (packed == null) {
                throw new DuramenException("the program is not on the class path: add duramen:duramen-" + platform
                    + " to the dependencies of the tests, or " + OVERRIDE);
            }
            // A new directory with a random name, which only this user can enter.
            var owner = PosixFilePermissions.fromString("rwx------");
            Path directory = Files.createTempDirectory("duramen-program-", PosixFilePermissions.asFileAttribute(owner));
            // A shutdown hook would miss kill -9, and could run while another hook still restarts a node.
            String script = "trap '' HUP INT TERM; read -r line; rm -rf -- \"$0\"";
            remover = detached(List.of("/bin/sh", "-c", script, directory.toString()))
                .redirectOutput(Redirect.DISCARD).redirectError(Redirect.DISCARD).start();
            Path program = directory.resolve("duramen").toAbsolutePath();
            Files.copy(packed, program);
            Files.setPosixFilePermissions(program, owner);
            if (!Files.isExecutable(program)) {
                throw new IOException("its file system does not allow programs to run");
            }
            return program;
        } catch (IOException e) {
            throw new DuramenException("cannot unpack the program in " + System.getProperty("java.io.tmpdir") + " (" + e
                + "): choose another directory with -Djava.io.tmpdir=PATH, or " + OVERRIDE, e);
        }
    }
}
