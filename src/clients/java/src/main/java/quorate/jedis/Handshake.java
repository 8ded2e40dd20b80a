package quorate.jedis;

import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.util.RedisInputStream;

/**
 * A handshake that is put off until the first call. Jedis logs in before it knows whether that is a read, which must fail soon, or a write,
 * which must wait. So during an outage it gets provisional replies. The real ones are checked before a node gets any other command.
 */
final class Handshake {
    /** No node has accepted the connection, so none has seen the call. */
    static final class Failure extends IOException {
        private static final long serialVersionUID = 1L;

        Failure(Throwable cause) {
            super(cause.getMessage(), cause);
        }
    }

    // Jedis looks at the server and its version only to allow a client-side cache.
    private static final String HELLO_FIELDS = "$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n7.4.0\r\n$5\r\nproto\r\n";
    /** Jedis ignores the errors of these. */
    private static final Set<String> OPTIONAL = Set.of("CLIENT SETINFO", "CLIENT SETNAME", "READONLY ");

    private final Bytes written = new Bytes();
    private final Commands commands = new Commands(written);
    private final Bytes replies = new Bytes();
    private final List<Boolean> required = new ArrayList<>();

    void write(ByteBuffer bytes) {
        written.add(bytes);
    }

    /** Gives the provisional replies. */
    int read(byte[] to, int offset, int length) throws IOException {
        while (commands.position() < written.size()) {
            String name = commands.next();
            String first = commands.argument();
            required.add(!OPTIONAL.contains(name + " " + first));
            String hello = first.equals("3") ? "%3\r\n" + HELLO_FIELDS + ":3\r\n" : "*6\r\n" + HELLO_FIELDS + ":2\r\n";
            replies.add(Link.bytes(name.equals("HELLO") ? hello : "+OK\r\n"));
        }
        if (replies.size() == 0) {
            throw new IOException("Jedis waits for a reply without having sent a command");
        }
        int count = Math.min(length, replies.size());
        replies.take(count).get(to, offset, count);
        return count;
    }

    ByteBuffer bytes() {
        return written.view(0, written.size());
    }

    /** Reads the real replies. */
    @SuppressWarnings("deprecation") // its successor exists only in Jedis 8
    void confirm(InputStream fromNode) throws IOException {
        var in = new RedisInputStream(fromNode);
        for (boolean isRequired : required) {
            try {
                Protocol.read(in);
            } catch (JedisDataException e) {
                if (isRequired) {
                    throw new Failure(e);
                }
            } catch (JedisConnectionException e) {
                throw e.getCause() instanceof IOException cause ? cause : new Failure(e);
            }
        }
    }
}
