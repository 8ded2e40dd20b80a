package quorate.jedis;

import java.io.Closeable;
import java.io.IOException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;
import org.slf4j.LoggerFactory;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisException;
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

    <R extends Closeable> T run(Pool<R> pool) {
        if (pool == null || !(pool.getFactory() instanceof Factory<R> factory)) {
            throw new IllegalArgumentException("runTransaction needs a client from Quorate.builder, or a pool from Quorate.pool");
        }
        while (true) {
            R resource = pool.getResource();
            try {
                var connection = factory.connectionOf(resource);
                do {
                    var attempt = new Attempt(connection);
                    try {
                        return attempt.run(factory, work);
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
