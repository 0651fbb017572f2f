package duramen.testing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Nodes of duramen on free ports of this machine, with their data in a temporary directory. Both are gone after
 * {@link #close}, or when the JVM ends in any way. Needs neither JUnit nor Spring. Thread-safe.
 *
 * <pre>{@code
 * try (Duramen duramen = Duramen.builder().nodes(3).topics("orders:12").start()) {
 *     properties.put("bootstrap.servers", duramen.bootstrapServers());
 * }
 * }</pre>
 */
public final class Duramen implements AutoCloseable {
    private static final int HTTP_TIMEOUT_MS = 30_000;

    private final Supervisor supervisor;
    private final String bootstrapServers;
    private List<Node> nodes;
    private boolean hasFaults;

    /** A node as it was when {@link Duramen#nodes} was called. Its id, from 1, is Kafka's broker id. */
    public record Node(int id, boolean running, String kafka, String rpc, String http, Path dataDir, Path log) {}

    /** What to start: by default one node without topics. */
    public static final class Builder {
        private final List<String> arguments = new ArrayList<>();
        private final Map<String, String> variables = new HashMap<>();
        private int nodes = 1;

        private Builder() {}

        /** The number of nodes, from 1 to 7. */
        public Builder nodes(int count) {
            nodes = count;
            return this;
        }

        /** Adds topics to create, each {@code NAME} or {@code NAME:PARTITIONS}. */
        public Builder topics(String... topics) {
            for (String topic : topics) {
                arguments.add("--topic=" + topic);
            }
            return this;
        }

        /** Adds flags of {@code duramen serve}, for each node. */
        public Builder flags(String... flags) {
            arguments.addAll(List.of(flags));
            return this;
        }

        /** Adds variables, each {@code NAME=VALUE}. Those of the JVM that begin with DURAMEN_ reach no node. */
        public Builder env(String... assignments) {
            for (String assignment : assignments) {
                String[] parts = assignment.split("=", 2);
                if (parts.length != 2) {
                    throw new IllegalArgumentException(assignment + " has no value: write NAME=VALUE");
                }
                variables.put(parts[0], parts[1]);
            }
            return this;
        }

        /** Returns when all nodes serve and the topics have leaders. */
        public Duramen start() {
            var command = new ArrayList<>(List.of(Program.path(), "serve", "--temporary", "--nodes=" + nodes));
            command.addAll(arguments);
            var supervisor = new Supervisor(command, variables);
            try {
                return new Duramen(supervisor);
            } catch (RuntimeException e) {
                supervisor.close();
                throw e;
            }
        }
    }

    private Duramen(Supervisor supervisor) {
        this.supervisor = supervisor;
        Map<String, Object> state = supervisor.ask("");
        bootstrapServers = (String) state.get("kafka");
        nodes = nodesOf(state);
    }

    /** Begins to describe what to start. */
    public static Builder builder() {
        return new Builder();
    }

    /** The value for {@code bootstrap.servers}. Restarts do not change it. */
    public String bootstrapServers() {
        return bootstrapServers;
    }

    /** The value for {@code schema.registry.url}: the first node. */
    public String schemaRegistryUrl() {
        return "http://" + nodes().get(0).http();
    }

    /** All nodes, in the order of their ids. */
    public synchronized List<Node> nodes() {
        return nodes;
    }

    /** Ends a node with SIGKILL. */
    public synchronized void kill(int node) {
        nodes = nodesOf(supervisor.ask("kill " + node));
    }

    /** Ends a node with SIGTERM, so that it hands its partitions over first. */
    public synchronized void stop(int node) {
        nodes = nodesOf(supervisor.ask("stop " + node));
    }

    /** Starts a node that is down, with its data and ports, and returns when it serves. Its faults are gone. */
    public synchronized void start(int node) {
        nodes = nodesOf(supervisor.ask("start " + node));
    }

    /** Adds a fault to each running node. Each counts its own requests. */
    public synchronized void addFault(Fault fault) {
        List<Node> running = running();
        if (running.isEmpty()) {
            throw new DuramenException("no node is running: start one before you add a fault");
        }
        running.forEach(node -> addFault(node.id(), fault));
    }

    /** Adds a fault to one node. */
    public synchronized void addFault(int node, Fault fault) {
        call(running(node), "POST", fault.body());
        hasFaults = true;
    }

    /** The faults of all running nodes, node by node, including those that are spent. */
    public synchronized List<Fault> faults() {
        return running().stream().flatMap(node -> faults(node.id()).stream()).toList();
    }

    /** The faults of one node. */
    public synchronized List<Fault> faults(int node) {
        return Json.objects(call(running(node), "GET", null).get("faults")).stream().map(Fault::new).toList();
    }

    /** Removes the faults of all nodes. */
    public synchronized void clearFaults() {
        running().forEach(node -> call(node, "DELETE", null));
        hasFaults = false;
    }

    /** Kills the nodes and removes their directory. */
    @Override
    public synchronized void close() {
        supervisor.close();
    }

    /** Undoes a test's faults and kills, for the next test. */
    synchronized void restore() {
        if (supervisor.isClosed()) {
            return;
        }
        if (hasFaults) {
            clearFaults();
        }
        nodes.stream().filter(node -> !node.running()).forEach(node -> start(node.id()));
    }

    private List<Node> running() {
        if (supervisor.isClosed()) {
            throw new DuramenException("duramen is closed: start another");
        }
        return nodes.stream().filter(Node::running).toList();
    }

    private Node running(int id) {
        return running().stream().filter(node -> node.id() == id).findFirst()
            .orElseThrow(() -> new DuramenException("node " + id + " is not running: faults need a running node"));
    }

    private static List<Node> nodesOf(Map<String, Object> state) {
        var nodes = new ArrayList<Node>();
        for (Map<String, Object> node : Json.objects(state.get("nodes"))) {
            nodes.add(new Node(nodes.size() + 1, node.get("pid") != null, (String) node.get("kafka"),
                (String) node.get("rpc"), (String) node.get("http"),
                Path.of((String) node.get("data_dir")), Path.of((String) node.get("log"))));
        }
        return List.copyOf(nodes);
    }

    private static Map<String, Object> call(Node node, String method, String body) {
        try {
            var url = URI.create("http://" + node.http() + "/v1/faults").toURL();
            var connection = (HttpURLConnection) url.openConnection(Proxy.NO_PROXY);
            connection.setRequestMethod(method);
            connection.setReadTimeout(HTTP_TIMEOUT_MS);
            // A kept connection would be dead after a restart.
            connection.setRequestProperty("Connection", "close");
            if (body != null) {
                connection.setRequestProperty("Content-Type", "application/json");
                connection.setDoOutput(true);
                connection.getOutputStream().write(body.getBytes(UTF_8));
            }
            int status = connection.getResponseCode();
            try (InputStream stream = status == 200 ? connection.getInputStream() : connection.getErrorStream()) {
                String answer = stream == null ? "" : new String(stream.readAllBytes(), UTF_8);
                if (status != 200) {
                    throw new DuramenException("node " + node.id() + " answered " + status + ": " + answer);
                }
                return Json.read(answer);
            }
        } catch (IOException e) {
            throw new DuramenException("cannot reach node " + node.id() + " (" + e + "): see " + node.log(), e);
        }
    }
}
