import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.List;
import java.util.concurrent.FutureTask;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import quorate.jedis.Quorate;
import quorate.jedis.UnknownOutcomeException;
import redis.clients.jedis.ClientSetInfoConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.util.Pool;
import redis.clients.jedis.util.RedisInputStream;

/** The UNWATCH at the end of exec() hides neither the replies nor the id of a transaction. */
final class PoolTest {
    /** Answers one step with each reply, and the next one with FAIL. */
    @SuppressWarnings("deprecation")
    private static Void serve(ServerSocket listener, String... replies) throws Exception {
        try (var link = listener.accept()) {
            var in = new RedisInputStream(link.getInputStream());
            var out = link.getOutputStream();
            Protocol.read(in);
            out.write("+cluster\r\n".getBytes(UTF_8));
            Protocol.read(in);
            int sent = 0;
            for (String reply : replies) {
                sent += ((byte[]) ((List<?>) Protocol.read(in)).get(1)).length;
                int consumed = reply.contains("QUEUED") ? 0 : sent; // an open transaction stays with the client
                sent -= consumed;
                out.write("+DONE %d 0 0 %d\r\n%s".formatted(consumed, reply.length(), reply).getBytes(UTF_8));
            }
            Protocol.read(in);
            out.write("+FAIL 0 0 0 0\r\n".getBytes(UTF_8));
            return null;
        }
    }

    private static String transact(Pool<Jedis> pool) {
        try (var jedis = pool.getResource()) {
            jedis.watch("k");
            var transaction = jedis.multi();
            transaction.incr("k");
            return transaction.exec().toString();
        } catch (UnknownOutcomeException e) {
            return "unknown step " + e.getId().split("-")[1];
        }
    }

    private static void expect(String wanted, String... replies) throws Exception {
        var config = DefaultJedisClientConfig.builder().autoNegotiateProtocol(false).clientSetInfoConfig(ClientSetInfoConfig.DISABLED);
        try (var listener = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            var node = new FutureTask<>(() -> serve(listener, replies));
            new Thread(node).start();
            var nodes = List.of("127.0.0.1:" + listener.getLocalPort());
            try (Pool<Jedis> pool = Quorate.pool(new GenericObjectPoolConfig<>(), nodes, config.build())) {
                String outcome = transact(pool);
                if (!outcome.equals(wanted) || pool.getDestroyedCount() != 1) {
                    throw new AssertionError("wanted " + wanted + " and 1 discarded, got " + outcome + " and " + pool.getDestroyedCount());
                }
            }
            node.get();
        }
    }

    public static void main(String[] args) throws Exception {
        expect("unknown step 4", "", "+OK\r\n", "+OK\r\n+QUEUED\r\n");
        expect("[7]", "", "+OK\r\n", "+OK\r\n+QUEUED\r\n", "*1\r\n:7\r\n");
    }
}
