package quorate.jedis;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Objects;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.CommandObjects;

/** What must be true of a key when a transaction from {@code Quorate.multi} commits. */
public final class Condition {
    private final String word;
    /** A String or a byte[], which a client may treat differently. */
    private final Object key;
    private final byte[] value;

    private Condition(String word, Object key, byte[] value) {
        this.word = word;
        this.key = Objects.requireNonNull(key, "key");
        this.value = value;
    }

    /** NX: the key doesn't exist. */
    public static Condition absent(String key) {
        return new Condition("NX", key, null);
    }

    /** Like {@link #absent(String)}. */
    public static Condition absent(byte[] key) {
        return new Condition("NX", key, null);
    }

    /** XX: the key exists, with any type. */
    public static Condition exists(String key) {
        return new Condition("XX", key, null);
    }

    /** Like {@link #exists(String)}. */
    public static Condition exists(byte[] key) {
        return new Condition("XX", key, null);
    }

    /** IFEQ: the key is a string with this value. */
    public static Condition equalTo(String key, String value) {
        return new Condition("IFEQ", key, value.getBytes(UTF_8));
    }

    /** Like {@link #equalTo(String, String)}. */
    public static Condition equalTo(byte[] key, byte[] value) {
        return new Condition("IFEQ", key, Objects.requireNonNull(value, "value"));
    }

    /** IFNE: the key doesn't exist, or is a string with another value. */
    public static Condition differs(String key, String value) {
        return new Condition("IFNE", key, value.getBytes(UTF_8));
    }

    /** Like {@link #differs(String, String)}. */
    public static Condition differs(byte[] key, byte[] value) {
        return new Condition("IFNE", key, Objects.requireNonNull(value, "value"));
    }

    /** {@code commands} give the key its prefix, unless they are null. */
    void addTo(CommandArguments exec, CommandObjects commands) {
        exec.add(word);
        if (commands == null) {
            exec.addObjects(key);
        } else {
            var words = (key instanceof String text ? commands.get(text) : commands.get((byte[]) key)).getArguments().iterator();
            words.next(); // the command's name
            exec.add(words.next().getRaw());
        }
        if (value != null) {
            exec.add(value);
        }
    }
}
