package quorate.jedis;

import java.time.Duration;
import java.util.List;
import java.util.function.UnaryOperator;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.ConnectionPool;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.providers.PooledConnectionProvider;

/** All that needs {@code RedisClient}. No other class may cause the JVM to load that, since older versions of Jedis lack it. */
final class ClientBuilder extends RedisClient.Builder {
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

    @Override
    @SuppressWarnings("deprecation")
    protected ConnectionProvider createDefaultConnectionProvider() {
        clientConfig = adjust.apply(clientConfig);
        var config = clientConfig;
        var cluster = new Cluster(nodes, config, deadline);
        var inner = ConnectionFactory.builder().socketFactory(cluster).clientConfig(config).cache(cache).build();
        return new Provider(new Factory<>(cluster, inner, connection -> connection), poolConfig);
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
