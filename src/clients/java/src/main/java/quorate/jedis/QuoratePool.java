package quorate.jedis;

import java.time.Duration;
import java.util.List;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisPool;

/** The pool of {@code Quorate.pool}. */
@SuppressWarnings("deprecation")
final class QuoratePool extends JedisPool {
    private final Lender<Jedis> lender;

    private QuoratePool(GenericObjectPoolConfig<Jedis> poolConfig, Factory<Jedis> factory) {
        super(poolConfig, factory);
        lender = new Lender<>(this, factory, super::borrowObject);
    }

    static JedisPool of(GenericObjectPoolConfig<Jedis> poolConfig, List<String> nodes, JedisClientConfig config, Duration deadline) {
        var cluster = new Cluster(nodes, config, deadline);
        return new QuoratePool(poolConfig, new Factory<>(cluster, new PoolFactory(cluster, config), Jedis::getConnection));
    }

    @Override
    public Jedis borrowObject(Duration maxWait) throws Exception {
        return lender.borrow(maxWait);
    }

    @Override
    public void returnResource(Jedis jedis) {
        if (lender.isStandIn(jedis)) {
            try {
                jedis.resetState();
            } finally {
                jedis.disconnect();
            }
        } else {
            super.returnResource(jedis);
        }
    }

    @Override
    public void returnBrokenResource(Jedis jedis) {
        if (lender.isStandIn(jedis)) {
            jedis.disconnect();
        } else {
            super.returnBrokenResource(jedis);
        }
    }
}
