package quorate.jedis;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Map;
import redis.clients.jedis.JedisClientConfig;

/** Changes a configuration. A copy would lose the options that only some versions of Jedis have. */
final class Configs {
    private Configs() {
    }

    /** {@code changes} has the results of getters, by their names. */
    static JedisClientConfig with(JedisClientConfig base, Map<String, ?> changes) {
        Class<?>[] types = {JedisClientConfig.class};
        return (JedisClientConfig) Proxy.newProxyInstance(types[0].getClassLoader(), types, (proxy, method, args) -> {
            try {
                return changes.containsKey(method.getName()) ? changes.get(method.getName()) : method.invoke(base, args);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        });
    }
}
