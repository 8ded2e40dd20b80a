import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import quorate.jedis.Quorate;
import quorate.jedis.UnknownOutcomeException;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.util.Pool;

/** How a JedisPool gives up. It runs with several versions of Jedis. */
final class OutageTest {
    private static final int TIMEOUT_MILLIS = 1000;

    private static Pool<Jedis> pool(FakeNode node, String password, Duration deadline) {
        var poolConfig = new GenericObjectPoolConfig<Jedis>();
        poolConfig.setMaxTotal(1);
        poolConfig.setTestOnBorrow(true);
        var config = DefaultJedisClientConfig.builder().socketTimeoutMillis(TIMEOUT_MILLIS).password(password).database(3).build();
        return Quorate.pool(poolConfig, List.of(node.address()), config, deadline);
    }

    private static <T> T call(Pool<Jedis> pool, Function<Jedis, T> work) {
        try (var jedis = pool.getResource()) {
            return work.apply(jedis);
        }
    }

    private static void readFailsInTime(Pool<Jedis> pool) {
        long since = System.nanoTime();
        var error = FakeNode.fails(JedisConnectionException.class, () -> call(pool, jedis -> jedis.get("k")));
        long millis = (System.nanoTime() - since) / 1_000_000;
        if (!(error.getCause() instanceof SocketTimeoutException) || millis < TIMEOUT_MILLIS - 10 || millis >= 2 * TIMEOUT_MILLIS) {
            throw new AssertionError("a read has failed after " + millis + " ms", error);
        }
    }

    private static FutureTask<Long> write(Pool<Jedis> pool) {
        var task = new FutureTask<>(() -> call(pool, jedis -> jedis.incr("k")));
        FakeNode.background(task);
        return task;
    }

    /** The first read needs a new connection, and the second finds the pool full. */
    private static void readsFailWhileWritesWait(FakeNode node) throws Exception {
        try (var pool = pool(node, "right", Quorate.DEFAULT_DEADLINE)) {
            FakeNode.equal(call(pool, jedis -> jedis.get("k")), "k");
            node.hangs = true;
            readFailsInTime(pool);
            var first = write(pool);
            FakeNode.await(() -> pool.getNumActive() == 1);
            var second = write(pool);
            FakeNode.await(() -> pool.getNumWaiters() == 1);
            readFailsInTime(pool);
            node.hangs = false;
            FakeNode.equal(List.of(first.get(1, TimeUnit.MINUTES), second.get(1, TimeUnit.MINUTES)), List.of(1L, 1L));
            FakeNode.equal(pool.getNumActive(), 0);
        }
    }

    private static void noWriteFollowsALateLoginThatFails(FakeNode node) {
        node.hangs = true;
        try (var pool = pool(node, "wrong", Quorate.DEFAULT_DEADLINE); var jedis = pool.getResource()) {
            node.hangs = false;
            FakeNode.equal(FakeNode.fails(JedisConnectionException.class, () -> jedis.incr("k")).getMessage().contains("WRONGPASS"), true);
            FakeNode.equal(node.heard.contains("INCR k"), false);
        }
    }

    private static void aTransactionWaitsOnlyOneDeadline(FakeNode node) {
        node.hangs = true;
        try (var pool = pool(node, "right", Duration.ofMillis(TIMEOUT_MILLIS + 1))) {
            FakeNode.fails(JedisConnectionException.class, () -> Quorate.runTransaction(pool, tx -> tx.incr("k")));
            FakeNode.equal(pool.getBorrowedCount(), 1L);
        }
    }

    private static void aConnectionIsDiscardedAfterAnUnknownOutcome(FakeNode node) throws Exception {
        try (var pool = pool(node, "right", Quorate.DEFAULT_DEADLINE)) {
            pool.setTestOnBorrow(false);
            FakeNode.fails(UnknownOutcomeException.class, () -> call(pool, jedis -> jedis.incr("lost")));
            try (var jedis = pool.getResource()) {
                var pop = new FutureTask<>(() -> FakeNode.fails(UnknownOutcomeException.class, () -> jedis.blpop(0, "k")));
                FakeNode.background(pop);
                FakeNode.await(() -> node.heard.contains("BLPOP k 0"));
                jedis.disconnect();
                pop.get(1, TimeUnit.MINUTES);
            }
            FakeNode.equal(call(pool, jedis -> jedis.incr("k")), 1L);
            FakeNode.equal(node.heard.stream().filter(List.of("ABANDON", "INCR k")::contains).toList(), List.of("ABANDON", "INCR k"));
        }
    }

    private static void noExecFollowsALostWatch(FakeNode node) {
        try (var pool = pool(node, "right", Quorate.DEFAULT_DEADLINE); var jedis = pool.getResource()) {
            jedis.watch("k");
            node.hangs = true;
            FakeNode.fails(JedisConnectionException.class, () -> jedis.get("k"));
            node.hangs = false;
            FakeNode.fails(JedisConnectionException.class, () -> jedis.multi().exec());
            FakeNode.equal(node.heard.contains("EXEC"), false);
        }
    }

    public static void main(String[] args) throws Exception {
        try (var one = new FakeNode(); var two = new FakeNode(); var three = new FakeNode(); var four = new FakeNode()) {
            aConnectionIsDiscardedAfterAnUnknownOutcome(one);
            var slow = new FutureTask<>(() -> aTransactionWaitsOnlyOneDeadline(two), null);
            FakeNode.background(slow);
            readsFailWhileWritesWait(three);
            noWriteFollowsALateLoginThatFails(four);
            noExecFollowsALostWatch(four);
            slow.get(1, TimeUnit.MINUTES);
        }
    }
}
