import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.Objects;
import java.util.Queue;
import java.util.UUID;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.stream.Collectors;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.util.RedisInputStream;

/** A node for the tests of `check`, which has no server. GET gives its key, INCR gives 1, and a write to "lost" gets FAIL. */
final class FakeNode implements AutoCloseable {
    /** The commands, and ABANDON. */
    final Queue<String> heard = new ConcurrentLinkedQueue<>();
    /** It says nothing while this holds. */
    volatile boolean hangs;

    private final String cluster = UUID.randomUUID().toString();
    private final ServerSocket listener = new ServerSocket(0, 100, InetAddress.getByName("127.0.0.1"));

    FakeNode() throws IOException {
        background(() -> {
            try {
                while (true) {
                    var link = listener.accept();
                    background(() -> serve(link));
                }
            } catch (IOException e) {
                if (!listener.isClosed()) {
                    throw new UncheckedIOException(e);
                }
            }
        });
    }

    static void background(Runnable work) {
        var thread = new Thread(work);
        thread.setDaemon(true);
        thread.start();
    }

    static void equal(Object found, Object wanted) {
        if (!Objects.equals(found, wanted)) {
            throw new AssertionError("wanted " + wanted + ", got " + found);
        }
    }

    static <E extends Throwable> E fails(Class<E> type, Runnable work) {
        try {
            work.run();
        } catch (RuntimeException e) {
            if (type.isInstance(e)) {
                return type.cast(e);
            }
            throw e;
        }
        throw new AssertionError("wanted " + type.getName());
    }

    static void await(BooleanSupplier condition) {
        for (long since = System.nanoTime(); !condition.getAsBoolean(); LockSupport.parkNanos(5_000_000)) {
            if (System.nanoTime() - since > 60_000_000_000L) {
                throw new AssertionError("a condition has not come true in a minute");
            }
        }
    }

    String address() {
        return "127.0.0.1:" + listener.getLocalPort();
    }

    @SuppressWarnings("deprecation")
    private static List<String> words(RedisInputStream in) {
        return ((List<?>) Protocol.read(in)).stream().map(word -> new String((byte[]) word, UTF_8)).toList();
    }

    private void serve(Socket link) {
        try (link) {
            var in = new RedisInputStream(link.getInputStream());
            for (boolean isResumable = false; ; ) {
                var message = words(in);
                await(() -> !hangs);
                isResumable |= message.equals(List.of("HELLO", "RESUMABLE"));
                if (!isResumable) {
                    heard.add(String.join(" ", message));
                }
                String reply = !isResumable ? reply(message) : switch (message.get(0)) {
                    case "HELLO" -> "+" + cluster + "\r\n";
                    case "STEP" -> step(message.get(1));
                    case "ABANDON" -> heard.add("ABANDON") ? "+END 0 0 0 0\r\n" : "";
                    default -> "";
                };
                link.getOutputStream().write(reply.getBytes(UTF_8));
            }
        } catch (IOException | JedisConnectionException e) {
            heard.add("closed");
        }
    }

    private String step(String bytes) {
        var in = new RedisInputStream(new ByteArrayInputStream(bytes.getBytes(UTF_8)));
        var commands = bytes.lines().filter(line -> line.startsWith("*")).map(line -> words(in)).toList();
        commands.forEach(command -> heard.add(String.join(" ", command)));
        if (commands.contains(List.of("INCR", "lost"))) {
            return "+FAIL 0 0 0 0\r\n";
        }
        if (commands.stream().anyMatch(command -> command.get(0).equals("BLPOP"))) {
            return "";
        }
        String replies = commands.stream().map(FakeNode::reply).collect(Collectors.joining());
        return "+DONE %d 0 0 %d\r\n%s".formatted(bytes.length(), replies.length(), replies);
    }

    private static String reply(List<String> command) {
        return command.contains("wrong") ? "-WRONGPASS invalid\r\n" : switch (command.get(0)) {
            case "HELLO" -> "*2\r\n+proto\r\n:" + command.get(1) + "\r\n";
            case "GET" -> "+" + command.get(1) + "\r\n";
            case "INCR" -> ":1\r\n";
            case "EXEC" -> "*-1\r\n";
            case "PING" -> "+PONG\r\n";
            default -> "+OK\r\n";
        };
    }

    @Override
    public void close() throws IOException {
        hangs = false;
        listener.close();
    }
}
