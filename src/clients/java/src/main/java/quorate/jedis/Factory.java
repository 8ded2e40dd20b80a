package quorate.jedis;

import java.net.SocketTimeoutException;
import java.util.function.Function;
import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.PooledObjectFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.exceptions.JedisConnectionException;

/** Wraps the factory of a pool, which then waits for no node during an outage: not for a new connection, a replacement or a test. */
final class Factory<T> implements PooledObjectFactory<T> {
    private final Cluster cluster;
    private final PooledObjectFactory<T> inner;
    private final Function<T, Connection> connectionOf;

    Factory(Cluster cluster, PooledObjectFactory<T> inner, Function<T, Connection> connectionOf) {
        this.cluster = cluster;
        this.inner = inner;
        this.connectionOf = connectionOf;
    }

    Cluster cluster() {
        return cluster;
    }

    @Override
    public PooledObject<T> makeObject() throws Exception {
        if (!cluster.isTroubled()) {
            long since = System.nanoTime();
            try {
                return make(new ResumableSocket(cluster, null, Session.Admission.FREE));
            } catch (JedisConnectionException e) {
                if (!(e.getCause() instanceof SocketTimeoutException)) {
                    throw e;
                }
                Waits.note(since);
            }
        }
        return makeDeferred(Session.Admission.FREE);
    }

    PooledObject<T> makeDeferred(Session.Admission admission) throws Exception {
        return make(new ResumableSocket(cluster, new Handshake(), admission));
    }

    private PooledObject<T> make(ResumableSocket socket) throws Exception {
        boolean isReady = false;
        try {
            var pooled = cluster.offering(socket, inner::makeObject);
            inner.activateObject(pooled); // a Jedis selects its database again
            socket.ready(connectionOf.apply(pooled.getObject())::setBroken);
            isReady = true;
            return pooled;
        } finally {
            if (!isReady) {
                socket.close();
            }
        }
    }

    @Override
    public boolean validateObject(PooledObject<T> pooled) {
        if (cluster.isTroubled()) {
            return !connectionOf.apply(pooled.getObject()).isBroken();
        }
        return inner.validateObject(pooled);
    }

    @Override
    public void activateObject(PooledObject<T> pooled) throws Exception {
        inner.activateObject(pooled);
    }

    @Override
    public void passivateObject(PooledObject<T> pooled) throws Exception {
        inner.passivateObject(pooled);
    }

    @Override
    public void destroyObject(PooledObject<T> pooled) throws Exception {
        inner.destroyObject(pooled);
    }
}
