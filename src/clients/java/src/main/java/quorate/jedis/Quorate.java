package quorate.jedis;

import java.time.Duration;
import java.util.List;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.providers.PooledConnectionProvider;

/** Makes Jedis clients that fail over between the nodes of a Quorate cluster, and run each write once. Nodes are {@code host:port}. */
public final class Quorate {
    /** How long a connection looks for a working node before it gives up. */
    public static final Duration DEFAULT_DEADLINE = Duration.ofSeconds(30);

    private Quorate() {
    }

    /** Replaces {@code RedisClient.builder().hostAndPort(...)}. */
    public static RedisClient.Builder builder(List<String> nodes) {
        return builder(nodes, DEFAULT_DEADLINE);
    }

    /** Like {@link #builder(List)}, with another deadline. */
    public static RedisClient.Builder builder(List<String> nodes, Duration deadline) {
        return new RedisClient.Builder() {
            @Override
            protected ConnectionProvider createDefaultConnectionProvider() {
                var cluster = new Cluster(nodes, clientConfig, deadline);
                var factory = ConnectionFactory.builder().socketFactory(cluster).clientConfig(clientConfig).cache(cache).build();
                return new PooledConnectionProvider(factory, poolConfig);
            }
        };
    }

    /** Replaces {@code new JedisPool(poolConfig, hostAndPort, config)}. */
    @SuppressWarnings("deprecation")
    public static JedisPool pool(GenericObjectPoolConfig<Jedis> poolConfig, List<String> nodes, JedisClientConfig config) {
        return pool(poolConfig, nodes, config, DEFAULT_DEADLINE);
    }

    /** Like {@link #pool(GenericObjectPoolConfig, List, JedisClientConfig)}, with another deadline. */
    @SuppressWarnings("deprecation")
    public static JedisPool pool(
            GenericObjectPoolConfig<Jedis> poolConfig, List<String> nodes, JedisClientConfig config, Duration deadline) {
        return new JedisPool(poolConfig, new PoolFactory(new Cluster(nodes, config, deadline), config));
    }
}
