package quorate.jedis;

import java.io.IOException;
import java.util.Properties;

/** Tells which Jedis is needed, before any class is loaded that would not link. */
final class Versions {
    private static final boolean HAS_BASICS = has("csc.Cache");
    private static final boolean HAS_REDIS_CLIENT = has("RedisClient");

    private Versions() {
    }

    static void requireBasics() {
        if (!HAS_BASICS) {
            throw tooOld("quorate-jedis needs Jedis 5.2", "upgrade redis.clients:jedis");
        }
    }

    static void requireRedisClient(String method) {
        if (!HAS_REDIS_CLIENT) {
            throw tooOld(method + " needs Jedis 7.2", "upgrade redis.clients:jedis, or use Quorate.pool, which needs 5.2");
        }
    }

    private static boolean has(String name) {
        try {
            Class.forName("redis.clients.jedis." + name, false, Versions.class.getClassLoader());
            return true;
        } catch (ClassNotFoundException e) {
            return false;
        }
    }

    private static IllegalStateException tooOld(String need, String advice) {
        var properties = new Properties();
        IOException failure = null;
        try (var in = Versions.class.getClassLoader().getResourceAsStream("META-INF/maven/redis.clients/jedis/pom.properties")) {
            if (in != null) {
                properties.load(in);
            }
        } catch (IOException e) {
            failure = e;
        }
        String found = properties.getProperty("version", "an older one");
        return new IllegalStateException(need + " or later, but the class path has " + found + "; " + advice, failure);
    }
}
