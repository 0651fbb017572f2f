package duramen.testing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * The process {@code duramen serve --temporary --nodes N}. It answers each line of its standard input with a line of
 * JSON. When that input closes, also by the death of the JVM, it kills its nodes and removes their directory.
 */
final class Supervisor {
    /** Longer than the program waits for a node, so that its own reason comes first. */
    private static final int PATIENCE_SECONDS = 120;

    private final Process process;
    private final BufferedReader answers;
    private final Future<String> errors;
    private boolean closed;

    Supervisor(List<String> command, Map<String, String> variables) {
        ProcessBuilder builder = Program.detached(command);
        builder.environment().keySet().removeIf(name -> name.startsWith("DURAMEN_"));
        // A misspelt variable then keeps the nodes from starting.
        builder.environment().put("DURAMEN_REJECT_UNKNOWN_VARIABLES", "true");
        builder.environment().putAll(variables);
        try {
            process = builder.start();
        } catch (IOException e) {
            throw new DuramenException("cannot run " + command.get(0) + ": " + e.getMessage(), e);
        }
        answers = process.inputReader(UTF_8);
        errors = inBackground(() -> new String(process.getErrorStream().readAllBytes(), UTF_8));
    }

    /** Sends a command, unless it is empty, and returns the next answer. */
    Map<String, Object> ask(String command) {
        if (closed) {
            throw new DuramenException("duramen is closed: start another");
        }
        String line;
        try {
            line = await(inBackground(() -> exchange(command)));
        } catch (DuramenException e) {
            // A late answer would pass for that to the next command.
            close();
            throw e;
        }
        if (line == null) {
            close();
            throw new DuramenException("duramen ended with code " + process.exitValue() + ":\n" + await(errors));
        }
        Map<String, Object> answer = Json.read(line);
        if (answer.get("error") != null) {
            throw new DuramenException(command + ": " + answer.get("error"));
        }
        return answer;
    }

    boolean isClosed() {
        return closed;
    }

    void close() {
        if (closed) {
            return;
        }
        closed = true;
        try {
            process.getOutputStream().close();
        } catch (IOException e) {
            // The process has ended before it read a command. The pipe is closed all the same.
        }
        await(process.onExit());
    }

    private String exchange(String command) {
        try {
            if (!command.isEmpty()) {
                process.getOutputStream().write((command + "\n").getBytes(UTF_8));
                process.getOutputStream().flush();
            }
            return answers.readLine();
        } catch (IOException e) {
            // The process has ended, and its standard error says why.
            return null;
        }
    }

    /** A read from a pipe has no time limit, and ignores the interrupt of a test's timeout. */
    private static <T> Future<T> inBackground(Callable<T> work) {
        var task = new FutureTask<>(work);
        var thread = new Thread(task, "duramen");
        thread.setDaemon(true);
        thread.start();
        return task;
    }

    private <T> T await(Future<T> result) {
        try {
            return result.get(PATIENCE_SECONDS, TimeUnit.SECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new DuramenException("interrupted while waiting for duramen", e);
        } catch (TimeoutException e) {
            throw new DuramenException(
                "duramen (process " + process.pid() + ") did not react in " + PATIENCE_SECONDS + " s", e);
        } catch (ExecutionException e) {
            throw new DuramenException("cannot read from duramen: " + e.getCause(), e.getCause());
        }
    }
}
