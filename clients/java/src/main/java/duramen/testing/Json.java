package duramen.testing;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Collectors;

/** The JSON that duramen speaks, whose numbers are integers. A library could conflict with the project's own. */
final class Json {
    private final String text;
    private int at;

    private Json(String text) {
        this.text = text;
    }

    static Map<String, Object> read(String text) {
        try {
            return new Json(text).object();
        } catch (IndexOutOfBoundsException | IllegalArgumentException e) {
            throw new DuramenException("expected a JSON object from duramen, but got: " + text, e);
        }
    }

    /** Writes an object of strings, numbers and booleans. */
    static String write(Map<String, Object> fields) {
        return new TreeMap<>(fields).entrySet().stream()
            .map(field -> literal(field.getKey()) + ":" + literal(field.getValue()))
            .collect(Collectors.joining(",", "{", "}"));
    }

    @SuppressWarnings("unchecked")
    static List<Map<String, Object>> objects(Object array) {
        return (List<Map<String, Object>>) array;
    }

    private static String literal(Object value) {
        if (!(value instanceof String string)) {
            return String.valueOf(value);
        }
        return string.chars()
            .mapToObj(c -> c < ' ' || c > '~' || c == '"' || c == '\\' ? "\\u%04x".formatted(c) : Character.toString(c))
            .collect(Collectors.joining("", "\"", "\""));
    }

    private Object value() {
        return switch (peek()) {
            case '{' -> object();
            case '[' -> array();
            case '"' -> string();
            default -> word();
        };
    }

    private Map<String, Object> object() {
        var fields = new HashMap<String, Object>();
        items('{', '}', () -> {
            String name = string();
            expect(':');
            fields.put(name, value());
        });
        return fields;
    }

    private List<Object> array() {
        var values = new ArrayList<Object>();
        items('[', ']', () -> values.add(value()));
        return values;
    }

    private void items(char open, char close, Runnable item) {
        expect(open);
        while (peek() != close) {
            item.run();
            if (peek() != close) {
                expect(',');
            }
        }
        at++;
    }

    private String string() {
        expect('"');
        var string = new StringBuilder();
        for (char c = text.charAt(at++); c != '"'; c = text.charAt(at++)) {
            string.append(c == '\\' ? escaped() : c);
        }
        return string.toString();
    }

    private char escaped() {
        char c = text.charAt(at++);
        if (c != 'u') {
            return "\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(c));
        }
        at += 4;
        return (char) Integer.parseInt(text, at - 4, at, 16);
    }

    private Object word() {
        int from = at;
        while (text.charAt(at) == '-' || Character.isLetterOrDigit(text.charAt(at))) {
            at++;
        }
        String word = text.substring(from, at);
        return switch (word) {
            case "null" -> null;
            case "true", "false" -> Boolean.valueOf(word);
            default -> Long.valueOf(word);
        };
    }

    private char peek() {
        while (Character.isWhitespace(text.charAt(at))) {
            at++;
        }
        return text.charAt(at);
    }

    private void expect(char wanted) {
        if (peek() != wanted) {
            throw new IllegalArgumentException("no " + wanted + " at " + at);
        }
        at++;
    }
}
