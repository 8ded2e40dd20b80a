package quorate.jedis;

import java.time.Duration;
import java.util.Collections;
import java.util.NoSuchElementException;
import java.util.Set;
import java.util.WeakHashMap;
import redis.clients.jedis.util.Pool;

/**
 * Limits the wait for a full pool during an outage. The pool can't know whether a read or a write will follow. So when a read's time is
 * up, the caller gets a stand-in: a read fails on it at once, and a write goes on waiting for a place in the pool before it connects.
 */
final class Lender<T> {
    /** The pool's own way to wait. */
    interface Source<T> {
        T borrow(Duration wait) throws Exception;
    }

    private final Pool<T> pool;
    private final Factory<T> factory;
    private final Source<T> source;
    private final Set<T> standIns = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private volatile boolean hasStandIns;

    Lender(Pool<T> pool, Factory<T> factory, Source<T> source) {
        this.pool = pool;
        this.factory = factory;
        this.source = source;
    }

    /** A {@code maxWait} that the application has chosen counts as it is. */
    T borrow(Duration maxWait) throws Exception {
        var cluster = factory.cluster();
        long since = System.nanoTime();
        T resource = maxWait.isNegative() ? poll(cluster.patience()) : source.borrow(maxWait);
        while (resource == null && !cluster.isTroubled()) {
            resource = poll(Duration.ofMillis(Link.POLL_MILLIS));
        }
        if (resource == null) {
            resource = factory.makeDeferred(new Place()).getObject();
            hasStandIns = true;
            standIns.add(resource);
        }
        if (cluster.isTroubled()) {
            Waits.note(since);
        }
        return resource;
    }

    boolean isStandIn(T resource) {
        return hasStandIns && standIns.contains(resource);
    }

    /** Returns null if the pool stays full. */
    private T poll(Duration wait) throws Exception {
        try {
            return source.borrow(wait);
        } catch (NoSuchElementException e) {
            if (String.valueOf(e.getMessage()).startsWith("Timeout waiting")) {
                return null;
            }
            throw e;
        }
    }

    /** A stand-in keeps one of the pool's connections unused, so that no more of them work at a time than the pool allows. */
    private final class Place implements Session.Admission {
        private T taken;
        private boolean isLeft;

        @Override
        public boolean enter(int millis) throws Exception {
            T resource = poll(Duration.ofMillis(millis));
            synchronized (this) {
                if (!isLeft) {
                    taken = resource;
                    return resource != null;
                }
            }
            pool.returnResource(resource);
            return false;
        }

        @Override
        public void leave() {
            T resource;
            synchronized (this) {
                resource = taken;
                taken = null;
                isLeft = true;
            }
            pool.returnResource(resource);
        }
    }
}
