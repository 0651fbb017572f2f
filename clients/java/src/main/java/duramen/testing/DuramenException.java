package duramen.testing;

/** duramen did not start, or rejected a command. The message has the reason, and the log of a node that failed. */
public final class DuramenException extends RuntimeException {
    private static final long serialVersionUID = 1;

    DuramenException(String message) {
        super(message);
    }

    DuramenException(String message, Throwable cause) {
        super(message, cause);
    }
}
