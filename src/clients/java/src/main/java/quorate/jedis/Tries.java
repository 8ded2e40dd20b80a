package quorate.jedis;

import java.io.Closeable;
import java.io.IOException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.BiFunction;
import java.util.function.Function;
import java.util.function.Supplier;
import org.slf4j.LoggerFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.providers.PooledConnectionProvider;
import redis.clients.jedis.util.Pool;

/** One call of {@code runTransaction}. It keeps its connection while that works, since the server gives turns to one that loses often. */
final class Tries<T> {
    private static final int CONFLICTS_WITHOUT_PAUSE = 10;
    private static final long CONFLICT_PAUSE_MILLIS = 20;
    private static final long PAUSE_STEP_MILLIS = 10;
    private static final long PAUSE_MILLIS_MAX = 200;

    private final int limit;
    private final Function<UnifiedJedis, T> work;
    private int made;

    Tries(int limit, Function<UnifiedJedis, T> work) {
        if (limit < 1) {
            throw new IllegalArgumentException("tries is " + limit + ": give at least 1");
        }
        this.limit = limit;
        this.work = work;
    }

    T run(UnifiedJedis client) {
        var provider = Internals.providerOf(client);
        var commands = Internals.commandsOf(client);
        boolean isResumable = provider instanceof PooledConnectionProvider pooled && pooled.getPool().getFactory() instanceof Factory;
        return run(provider::getConnection, connection -> connection, isResumable,
                (attempt, protocol) -> Internals.client(attempt, protocol, commands));
    }

    /** A Jedis ignores the prefix of keys, so its transactions must, too. */
    T run(Pool<Jedis> pool) {
        return run(pool::getResource, Jedis::getConnection, pool.getFactory() instanceof Factory, Internals::client);
    }

    private <R extends Closeable> T run(Supplier<R> pool, Function<R, Connection> connectionOf, boolean isResumable,
            BiFunction<Attempt, RedisProtocol, UnifiedJedis> clients) {
        while (true) {
            R resource = pool.get();
            try {
                var connection = connectionOf.apply(resource);
                do {
                    var attempt = new Attempt(connection, isResumable);
                    try {
                        return attempt.run(() -> work.apply(clients.apply(attempt, connection.getRedisProtocol())));
                    } catch (RuntimeException e) {
                        if (!pause(attempt.setback())) {
                            throw e;
                        }
                    }
                } while (!connection.isBroken());
            } finally {
                giveBack(resource);
            }
        }
    }

    /** A failure of the pool must not replace the transaction's outcome. */
    private static void giveBack(Closeable resource) {
        try {
            resource.close();
        } catch (IOException | JedisException e) {
            LoggerFactory.getLogger(Quorate.class).warn("The pool could not take back or replace the connection of a transaction", e);
        }
    }

    /** Returns whether to try again. */
    private boolean pause(Attempt.Setback setback) {
        if (++made >= limit || setback == null || Thread.currentThread().isInterrupted()) {
            return false;
        }
        boolean isConflict = setback == Attempt.Setback.CONFLICT;
        if (isConflict && made <= CONFLICTS_WITHOUT_PAUSE) {
            return true;
        }
        long longest = isConflict ? CONFLICT_PAUSE_MILLIS : Math.min(made * PAUSE_STEP_MILLIS, PAUSE_MILLIS_MAX);
        try {
            Thread.sleep(ThreadLocalRandom.current().nextLong(longest + 1));
            return true;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
