package quorate.jedis;

import java.time.Duration;
import java.util.List;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.CommandKeyArgumentPreProcessor;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.ConnectionPool;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.executors.DefaultCommandExecutor;
import redis.clients.jedis.json.JsonObjectMapper;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.providers.PooledConnectionProvider;
import redis.clients.jedis.util.Pool;

/** All that needs {@code RedisClient}. No other class may cause the JVM to load that, since older versions of Jedis lack it. */
final class ClientBuilder extends RedisClient.Builder {
    /** Jedis 8 has moved the prefix of keys and the like from the client to its configuration. */
    private static final boolean IS_ALL_IN_CONFIG = List.of(JedisClientConfig.class.getMethods()).stream()
            .anyMatch(method -> method.getName().equals("getCommandKeyArgumentPreProcessor"));

    private final List<String> nodes;
    private final UnaryOperator<JedisClientConfig> adjust;
    private final Duration deadline;

    private ClientBuilder(List<String> nodes, UnaryOperator<JedisClientConfig> adjust, Duration deadline) {
        this.nodes = nodes;
        this.adjust = adjust;
        this.deadline = deadline;
    }

    static RedisClient.Builder of(List<String> nodes, UnaryOperator<JedisClientConfig> adjust, Duration deadline) {
        return new ClientBuilder(nodes, adjust, deadline);
    }

    /** Returns null for another kind of client. */
    static Pool<Connection> poolOf(UnifiedJedis client) {
        return client instanceof RedisClient ours ? ours.getPool() : null;
    }

    @Override
    @SuppressWarnings("deprecation")
    protected ConnectionProvider createDefaultConnectionProvider() {
        clientConfig = adjust.apply(clientConfig);
        var config = clientConfig;
        var cluster = new Cluster(nodes, config, deadline);
        var inner = ConnectionFactory.builder().socketFactory(cluster).clientConfig(config).cache(cache).build();
        var clients = IS_ALL_IN_CONFIG ? configured(config) : withSetters(keyPreProcessor, jsonObjectMapper, searchDialect);
        return new Provider(new Factory<>(cluster, inner, connection -> connection, clients), poolConfig);
    }

    private static Function<ConnectionProvider, UnifiedJedis> configured(JedisClientConfig config) {
        return attempt -> new UnifiedJedis(new DefaultCommandExecutor(attempt), attempt, config, null) { };
    }

    /** For Jedis 7. The jar is compiled against Jedis 8, which lacks these setters. */
    private static Function<ConnectionProvider, UnifiedJedis> withSetters(
            CommandKeyArgumentPreProcessor keys, JsonObjectMapper json, int dialect) {
        return attempt -> {
            var client = Attempt.client(attempt);
            try {
                UnifiedJedis.class.getMethod("setKeyArgumentPreProcessor", CommandKeyArgumentPreProcessor.class).invoke(client, keys);
                UnifiedJedis.class.getMethod("setJsonObjectMapper", JsonObjectMapper.class).invoke(client, json);
                UnifiedJedis.class.getMethod("setDefaultSearchDialect", int.class).invoke(client, dialect);
            } catch (ReflectiveOperationException e) {
                throw new IllegalStateException("runTransaction can't apply the client's options with this Jedis; use 7.4 or 8", e);
            }
            return client;
        };
    }

    private static final class Provider extends PooledConnectionProvider {
        private final Lender<Connection> lender;

        Provider(Factory<Connection> factory, GenericObjectPoolConfig<Connection> poolConfig) {
            super(factory, poolConfig);
            lender = new Lender<>(getPool(), factory, getPool()::borrowObject);
        }

        @Override
        public Connection getConnection() {
            Connection connection;
            try {
                connection = lender.borrow(getPool().getMaxWaitDuration());
            } catch (JedisException e) {
                throw e;
            } catch (Exception e) {
                throw new JedisException("Could not get a resource from the pool", e);
            }
            if (!lender.isStandIn(connection)) {
                connection.setHandlingPool((ConnectionPool) getPool());
            }
            return connection;
        }

        @Override
        public Connection getConnection(CommandArguments command) {
            return getConnection();
        }
    }
}
