package quorate.jedis;

import java.time.Duration;
import java.util.List;
import java.util.function.Function;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.Transaction;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.util.Pool;

/**
 * Makes Jedis clients that fail over between the nodes of a Quorate cluster, and run each write once. Nodes are {@code host:port}. A URL is
 * {@code redis://user:password@host1:7001,host2:7002/0}, or {@code rediss://} for TLS, and may name further nodes as {@code ?node=}.
 */
public final class Quorate {
    /** How long a connection looks for a working node before it gives up. */
    public static final Duration DEFAULT_DEADLINE = Duration.ofSeconds(30);
    /** How often {@code runTransaction} tries at most. */
    public static final int DEFAULT_TRIES = 100;

    private Quorate() {
    }

    /** Replaces {@code RedisClient.builder().hostAndPort(...)}. */
    public static RedisClient.Builder builder(List<String> nodes) {
        return builder(nodes, DEFAULT_DEADLINE);
    }

    /** Like {@link #builder(List)}, with another deadline. */
    public static RedisClient.Builder builder(List<String> nodes, Duration deadline) {
        Versions.requireRedisClient("Quorate.builder");
        return ClientBuilder.of(nodes, config -> config, deadline);
    }

    /** Replaces {@code RedisClient.builder().fromURI(url)}. The URL takes precedence over {@code clientConfig}. */
    public static RedisClient.Builder builder(String url) {
        return builder(url, DEFAULT_DEADLINE);
    }

    /** Like {@link #builder(String)}, with another deadline. */
    public static RedisClient.Builder builder(String url, Duration deadline) {
        Versions.requireRedisClient("Quorate.builder");
        var parsed = new Url(url);
        return ClientBuilder.of(parsed.nodes(), parsed::over, deadline);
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
        Versions.requireBasics();
        return QuoratePool.of(poolConfig, nodes, config, deadline);
    }

    /** Replaces {@code new JedisPool(poolConfig, url)}. */
    @SuppressWarnings("deprecation")
    public static JedisPool pool(GenericObjectPoolConfig<Jedis> poolConfig, String url) {
        Versions.requireBasics();
        return pool(poolConfig, url, DefaultJedisClientConfig.builder().build());
    }

    /** Like {@link #pool(GenericObjectPoolConfig, String)}. The URL takes precedence over {@code config}. */
    @SuppressWarnings("deprecation")
    public static JedisPool pool(GenericObjectPoolConfig<Jedis> poolConfig, String url, JedisClientConfig config) {
        return pool(poolConfig, url, config, DEFAULT_DEADLINE);
    }

    /** Like {@link #pool(GenericObjectPoolConfig, String, JedisClientConfig)}, with another deadline. */
    @SuppressWarnings("deprecation")
    public static JedisPool pool(GenericObjectPoolConfig<Jedis> poolConfig, String url, JedisClientConfig config, Duration deadline) {
        Versions.requireBasics();
        var parsed = new Url(url);
        return pool(poolConfig, parsed.nodes(), parsed.over(config), deadline);
    }

    /**
     * Replaces {@code client.multi()}, for any client with a pool. Unless all conditions hold at the commit, {@code exec()} returns null,
     * and nothing is written.
     */
    public static Transaction multi(UnifiedJedis client, Condition... conditions) {
        Versions.requireBasics();
        return ConditionalConnection.multi(client, conditions);
    }

    /** Like {@link #multi(UnifiedJedis, Condition...)}, in place of {@code jedis.multi()}. It heeds the keys that {@code jedis} watches. */
    public static Transaction multi(Jedis jedis, Condition... conditions) {
        Versions.requireBasics();
        return ConditionalConnection.multi(jedis, conditions);
    }

    /**
     * Calls {@code work} with a client whose commands form one transaction, commits that, and returns the result of {@code work}.
     *
     * <p>An exception rolls the transaction back. After a conflict, a failover or a connection that was lost before COMMIT, {@code work}
     * is called again. After an {@link UnknownOutcomeException}, the transaction may have been committed.
     *
     * <p>{@code client} comes from {@code builder}, or is a plain client with a pool, such as a RedisClient or a JedisPooled.
     */
    public static <T> T runTransaction(UnifiedJedis client, Function<UnifiedJedis, T> work) {
        return runTransaction(client, DEFAULT_TRIES, work);
    }

    /** Like {@link #runTransaction(UnifiedJedis, Function)}, and throws the last error after so many tries. */
    public static <T> T runTransaction(UnifiedJedis client, int tries, Function<UnifiedJedis, T> work) {
        Versions.requireBasics();
        return new Tries<>(tries, work).run(client);
    }

    /** Like {@link #runTransaction(UnifiedJedis, Function)}, with a connection of a JedisPool. */
    public static <T> T runTransaction(Pool<Jedis> pool, Function<UnifiedJedis, T> work) {
        return runTransaction(pool, DEFAULT_TRIES, work);
    }

    /** Like {@link #runTransaction(UnifiedJedis, int, Function)}, with a connection of a JedisPool. */
    public static <T> T runTransaction(Pool<Jedis> pool, int tries, Function<UnifiedJedis, T> work) {
        Versions.requireBasics();
        return new Tries<>(tries, work).run(pool);
    }
}
