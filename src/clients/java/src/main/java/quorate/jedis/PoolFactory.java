package quorate.jedis;

import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.impl.DefaultPooledObject;
import org.slf4j.LoggerFactory;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisFactory;
import redis.clients.jedis.exceptions.JedisConnectionException;

/** Fills a JedisPool. Jedis sends UNWATCH at the end of {@code exec()}; its failure must not replace the transaction's outcome. */
@SuppressWarnings("deprecation")
final class PoolFactory extends JedisFactory {
    private final Cluster cluster;
    private final JedisClientConfig config;

    PoolFactory(Cluster cluster, JedisClientConfig config) {
        super(cluster, config);
        this.cluster = cluster;
        this.config = config;
    }

    @Override
    public PooledObject<Jedis> makeObject() {
        return new DefaultPooledObject<>(new Jedis(cluster, config) {
            @Override
            public void resetState() {
                try {
                    super.resetState();
                } catch (JedisConnectionException | UnknownOutcomeException e) {
                    LoggerFactory.getLogger(Quorate.class).warn("A connection could not be reset; the pool will replace it", e);
                }
            }
        });
    }

    @Override
    public void passivateObject(PooledObject<Jedis> pooled) {
        if (pooled.getObject().isBroken()) {
            throw new JedisConnectionException("a broken connection cannot return to the pool");
        }
    }
}
