package quorate.jedis;

import java.util.Locale;
import java.util.Set;

/** What the commands of a call may do, which decides how it gives up. */
enum Effect {
    READ, BLOCKING_READ, WRITE;

    /** These change only the connection. */
    private static final Set<String> SETUP = Set.of("HELLO", "AUTH", "SELECT", "CLIENT", "READONLY",
            "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE");

    /** Of the commands that begin in the first {@code length} bytes. */
    static Effect of(Bytes bytes, int length) {
        var effect = READ;
        for (var commands = new Commands(bytes); commands.position() < length;) {
            String name = commands.next().toUpperCase(Locale.ROOT);
            if (!Reads.NAMES.contains(name) && !SETUP.contains(name)) {
                return WRITE;
            }
            if (name.equals("XREAD")) {
                effect = BLOCKING_READ;
            }
        }
        return effect;
    }
}
