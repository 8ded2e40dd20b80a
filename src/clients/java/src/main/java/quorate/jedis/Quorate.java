package quorate.jedis;

import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.function.Function;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.providers.PooledConnectionProvider;
import redis.clients.jedis.util.Pool;

/** Makes Jedis clients that fail over between the nodes of a Quorate cluster, and run each write once. Nodes are {@code host:port}. */
public final class Quorate {
    /** How long a connection looks for a working node before it gives up. */
    public static final Duration DEFAULT_DEADLINE = Duration.ofSeconds(30);
    /** How often {@code runTransaction} tries at most. */
    public static final int DEFAULT_TRIES = 100;

    /** By the factory of a pool. Jedis doesn't tell a client's configuration, which a transaction needs for its prefix of keys. */
    private static final Map<Object, JedisClientConfig> CONFIGS = Collections.synchronizedMap(new WeakHashMap<>());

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
                CONFIGS.put(factory, clientConfig);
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
        var factory = new PoolFactory(new Cluster(nodes, config, deadline), config);
        // A Jedis ignores the prefix of keys, so its transactions must, too.
        CONFIGS.put(factory, DefaultJedisClientConfig.builder().protocol(config.getRedisProtocol()).build());
        return new JedisPool(poolConfig, factory);
    }

    /**
     * Calls {@code work} with a client whose commands form one transaction, commits that, and returns the result of {@code work}.
     *
     * <p>An exception rolls the transaction back. After a conflict, a failover or a connection that was lost before COMMIT, {@code work}
     * is called again. After an {@link UnknownOutcomeException}, the transaction may have been committed.
     */
    public static <T> T runTransaction(RedisClient client, Function<UnifiedJedis, T> work) {
        return runTransaction(client, DEFAULT_TRIES, work);
    }

    /** Like {@link #runTransaction(RedisClient, Function)}, and throws the last error after so many tries. */
    public static <T> T runTransaction(RedisClient client, int tries, Function<UnifiedJedis, T> work) {
        var pool = client.getPool();
        return new Tries<>(configOf(pool), tries, work).run(pool, connection -> connection);
    }

    /** Like {@link #runTransaction(RedisClient, Function)}, with a connection of a JedisPool. */
    public static <T> T runTransaction(Pool<Jedis> pool, Function<UnifiedJedis, T> work) {
        return runTransaction(pool, DEFAULT_TRIES, work);
    }

    /** Like {@link #runTransaction(RedisClient, int, Function)}, with a connection of a JedisPool. */
    public static <T> T runTransaction(Pool<Jedis> pool, int tries, Function<UnifiedJedis, T> work) {
        return new Tries<>(configOf(pool), tries, work).run(pool, Jedis::getConnection);
    }

    private static JedisClientConfig configOf(Pool<?> pool) {
        var config = CONFIGS.get(pool.getFactory());
        if (config == null) {
            throw new IllegalArgumentException("runTransaction needs a client from Quorate.builder, or a pool from Quorate.pool");
        }
        return config;
    }
}
