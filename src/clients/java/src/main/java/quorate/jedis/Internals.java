package quorate.jedis;

import redis.clients.jedis.CommandObjects;
import redis.clients.jedis.Connection;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.Transaction;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.executors.CommandExecutor;
import redis.clients.jedis.executors.DefaultCommandExecutor;
import redis.clients.jedis.providers.ConnectionProvider;

/**
 * The parts of Jedis that aren't public. A client has no other way to lend a connection, or to tell the options by which it builds its
 * commands, such as the prefix of keys. Those are in its CommandObjects.
 */
final class Internals {
    private Internals() {
    }

    static ConnectionProvider providerOf(UnifiedJedis client) {
        var provider = (ConnectionProvider) field(client, "provider");
        if (provider instanceof Attempt) {
            throw new IllegalArgumentException("transactions can't be nested: go on with the client that the function has got");
        }
        if (provider == null) {
            throw new IllegalArgumentException("a transaction needs a client with a pool, such as a RedisClient or a JedisPooled");
        }
        return provider;
    }

    static CommandObjects commandsOf(UnifiedJedis client) {
        return (CommandObjects) field(client, "commandObjects");
    }

    /** A client with the default options, which are those of a Jedis. All versions have this constructor. */
    static UnifiedJedis client(ConnectionProvider provider, RedisProtocol protocol) {
        return new UnifiedJedis(provider, protocol) { };
    }

    /** A client that builds its commands like another one. */
    static UnifiedJedis client(ConnectionProvider provider, RedisProtocol protocol, CommandObjects commands) {
        try {
            return UnifiedJedis.class.getConstructor(CommandExecutor.class, ConnectionProvider.class, CommandObjects.class)
                    .newInstance(new DefaultCommandExecutor(provider), provider, commands);
        } catch (NoSuchMethodException e) { // since Jedis 8
            var client = new UnifiedJedis(provider, protocol) {
                @Override
                protected CommandObjects newCommandObjects(RedisProtocol ignored) {
                    return commands;
                }
            };
            if (commandsOf(client) != commands) {
                throw unsupported(e);
            }
            return client;
        } catch (ReflectiveOperationException e) {
            throw unsupported(e);
        }
    }

    /** A transaction that has sent MULTI, and closes its connection with itself. */
    static Transaction multi(Connection connection, CommandObjects commands) {
        try {
            var constructor = Transaction.class.getDeclaredConstructor(
                    Connection.class, boolean.class, boolean.class, CommandObjects.class);
            constructor.setAccessible(true);
            return constructor.newInstance(connection, true, true, commands);
        } catch (ReflectiveOperationException e) {
            connection.close();
            throw unsupported(e);
        }
    }

    private static Object field(UnifiedJedis client, String name) {
        try {
            var field = UnifiedJedis.class.getDeclaredField(name);
            field.setAccessible(true);
            return field.get(client);
        } catch (ReflectiveOperationException e) {
            throw unsupported(e);
        }
    }

    private static IllegalStateException unsupported(Exception cause) {
        return new IllegalStateException("quorate-jedis can't run a transaction with this version of Jedis; use one from 5.2 to 8", cause);
    }
}
