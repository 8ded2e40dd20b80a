import java.time.Duration;
import java.util.List;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import quorate.jedis.Condition;
import quorate.jedis.Quorate;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.Transaction;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.PooledConnectionProvider;
import redis.clients.jedis.util.PrefixedKeyArgumentPreProcessor;

/** Each entry point works with the Jedis whose version is the argument, or says which one it needs. */
final class VersionTest {
    /** Loaded only if there is a RedisClient. */
    private static final class WithClient {
        @SuppressWarnings("deprecation")
        static void test(FakeNode node, String url) {
            try (RedisClient client = Quorate.builder(url).keyPreProcessor(new PrefixedKeyArgumentPreProcessor("shop:")).build()) {
                FakeNode.equal(client.get("k"), "shop:k");
                FakeNode.equal(Quorate.runTransaction(client, tx -> tx.get("k")), "shop:k");
                testConditions(node, Quorate.multi(client, Condition.equalTo("k", "v")), "EXEC IFEQ shop:k v");
            }
        }
    }

    private static void needs(String wanted, String found, Runnable work) {
        String message = FakeNode.fails(IllegalStateException.class, work).getMessage();
        if (!message.contains("needs Jedis " + wanted) || !message.contains("has " + found)) {
            throw new AssertionError(message);
        }
    }

    private static void testConditions(FakeNode node, Transaction transaction, String exec) {
        try (transaction) {
            transaction.incr("k");
            FakeNode.equal(transaction.exec(), null);
        }
        FakeNode.equal(node.heard.contains(exec), true);
    }

    /** A plain one. Its constructor is the only public one that all versions have. */
    @SuppressWarnings("deprecation")
    private static void testOtherClient(FakeNode node) {
        try (var client = new UnifiedJedis(new PooledConnectionProvider(HostAndPort.from(node.address())), 1, Duration.ofSeconds(1))) {
            FakeNode.equal(Quorate.runTransaction(client, tx -> tx.get("other")), "other");
            testConditions(node, Quorate.multi(client, Condition.exists("other")), "EXEC XX other");
        }
    }

    @SuppressWarnings("deprecation")
    private static void testPool(FakeNode node, String url) {
        try (var pool = Quorate.pool(new GenericObjectPoolConfig<>(), url); var jedis = pool.getResource()) {
            FakeNode.equal(jedis.incr("k"), 1L);
            FakeNode.equal(Quorate.runTransaction(pool, tx -> tx.get("k")), "k");
            FakeNode.equal(node.heard.containsAll(List.of("SELECT 3", "BEGIN PINNED", "COMMIT")), true);
            testConditions(node, Quorate.multi(jedis, Condition.absent("k")), "EXEC NX k");
            FakeNode.equal(node.heard.stream().anyMatch(command -> command.endsWith("AUTH shop secret")), true);
        }
    }

    public static void main(String[] args) throws Exception {
        String version = args[0];
        try (var node = new FakeNode()) {
            String url = "redis://shop:secret@" + node.address() + "/3";
            if (version.compareTo("5.2") < 0) {
                needs("5.2", version, () -> Quorate.pool(new GenericObjectPoolConfig<>(), url));
            } else {
                testPool(node, url);
                testOtherClient(node);
            }
            if (version.compareTo("7.2") < 0) {
                needs("7.2", version, () -> Quorate.builder(List.of(node.address())));
            } else {
                WithClient.test(node, url);
            }
        }
    }
}
