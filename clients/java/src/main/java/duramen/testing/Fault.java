package duramen.testing;

import java.time.Duration;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;

/** What a node does to the next Kafka requests of one kind. Immutable: the methods that narrow it return a copy. */
public final class Fault {
    /** The kinds of request that can have faults. */
    public enum Request { PRODUCE, FETCH, OFFSET_COMMIT, HEARTBEAT, END_TXN }

    private final Map<String, Object> fields;

    Fault(Map<String, Object> fields) {
        this.fields = fields;
    }

    /** Answers with an error of Kafka, such as {@code NOT_LEADER_OR_FOLLOWER}, and stores nothing. */
    public static Fault error(Request request, String name) {
        return of(request).with("error", name);
    }

    /** Waits before the work. */
    public static Fault delay(Request request, Duration time) {
        return of(request).with("delay_ms", time.toMillis());
    }

    /** Does the work, and closes the connection instead of answering. */
    public static Fault loseAnswer(Request request) {
        return of(request).with("lose_answer", true);
    }

    /** Closes the connection before the work. */
    public static Fault disconnect(Request request) {
        return of(request).with("disconnect", true);
    }

    /** For this many requests, instead of one. */
    public Fault times(int count) {
        return with("times", count);
    }

    /** Only for requests that name this topic. */
    public Fault topic(String name) {
        return with("topic", name);
    }

    /** Only for requests with this {@code client.id}. */
    public Fault clientId(String id) {
        return with("client_id", id);
    }

    /** How often it had happened when {@link Duramen#faults} listed it. */
    public long fired() {
        return (Long) fields.getOrDefault("fired", 0L);
    }

    /** The fault as the HTTP API shows it. */
    @Override
    public String toString() {
        return Json.write(fields);
    }

    /** The body of the request that adds it. */
    String body() {
        var wanted = new HashMap<>(fields);
        wanted.remove("fired");
        return Json.write(wanted);
    }

    private static Fault of(Request request) {
        return new Fault(Map.of("request", request.name().toLowerCase(Locale.ROOT).replace('_', '-')));
    }

    private Fault with(String name, Object value) {
        var copy = new HashMap<>(fields);
        copy.put(name, value);
        return new Fault(copy);
    }
}
