package quorate.jedis;

import java.net.SocketTimeoutException;
import java.util.function.Function;
import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.PooledObjectFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.providers.ConnectionProvider;

/** Wraps the factory of a pool, which then waits for no node during an outage: not for a new connection, a replacement or a test. */
final class Factory<T> implements PooledObjectFactory<T> {
    private final Cluster cluster;
    private final PooledObjectFactory<T> inner;
    private final Function<T, Connection> connectionOf;
    private final Function<ConnectionProvider, UnifiedJedis> transactionClients;

    Factory(Cluster cluster, PooledObjectFactory<T> inner, Function<T, Connection> connectionOf,
            Function<ConnectionProvider, UnifiedJedis> transactionClients) {
        this.cluster = cluster;
        this.inner = inner;
        this.connectionOf = connectionOf;
        this.transactionClients = transactionClients;
    }

    Cluster cluster() {
        return cluster;
    }

    Connection connectionOf(T resource) {
        return connectionOf.apply(resource);
    }

    /** The client for the function of {@code runTransaction}, with the options of the pool's own. */
    UnifiedJedis transactionClient(ConnectionProvider attempt) {
        return transactionClients.apply(attempt);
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
            socket.ready(connectionOf(pooled.getObject())::setBroken);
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
            return !connectionOf(pooled.getObject()).isBroken();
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
