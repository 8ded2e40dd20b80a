import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.api.async.RedisClusterAsyncCommands;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import org.redisson.Redisson;
import org.redisson.config.Config;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;

/** Tests unmodified Jedis, Lettuce and Redisson, connected in each way that docs/clients.md shows. go_and_java.py runs it. */
final class Libraries {
    private static final String INCREMENT = "return redis.call('INCR', KEYS[1])";

    private Libraries() {}

    /** The arguments are the nodes' ordinary addresses and those of their cluster ports, each separated by commas. */
    public static void main(String[] args) throws Exception {
        var nodes = List.of(args[0].split(","));
        var cluster = List.of(args[1].split(","));

        var first = HostAndPort.from(nodes.get(0));
        jedis("jedis:address", RedisClient.create(first.getHost(), first.getPort()));
        jedis("jedis:sentinel", RedisSentinelClient.builder().masterName("mymaster").sentinels(hosts(nodes)).build());
        jedis("jedis:cluster", RedisClusterClient.builder().nodes(hosts(cluster)).build());

        lettuce("lettuce:address", "redis://" + first + "/0");
        lettuce("lettuce:sentinel", "redis-sentinel://" + args[0] + "/0#mymaster");
        try (var client = io.lettuce.core.cluster.RedisClusterClient.create(urls(cluster)[0])) {
            var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(10)).build();
            client.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh).build());
            lettucePipeline("lettuce:cluster", client.connect().async());
        }

        redisson("redisson:address", config -> config.useSingleServer().setAddress("redis://" + first));
        redisson("redisson:sentinel", config -> config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(urls(nodes)));
        redisson("redisson:cluster", config -> config.useClusterServers().addNodeAddress(urls(cluster)));
    }

    private static void jedis(String name, UnifiedJedis client) {
        try (client) {
            try (var pipeline = client.pipelined()) {
                pipeline.incr(name);
                pipeline.hset(name + ":hash", "field", "value");
            }
            equal(client.evalsha(client.scriptLoad(INCREMENT), 1, name), 2L);
            equal(client.hgetAll(name + ":hash"), Map.of("field", "value"));
        }
        System.out.println(name + " ok");
    }

    private static void lettuce(String name, String url) throws Exception {
        try (var client = io.lettuce.core.RedisClient.create(url); var connection = client.connect()) {
            var commands = connection.sync();
            commands.multi();
            commands.incr(name + ":from");
            commands.decr(name + ":to");
            equal(commands.exec().stream().toList(), List.of(1L, -1L));
            lettucePipeline(name, connection.async());
        }
    }

    private static void lettucePipeline(String name, RedisClusterAsyncCommands<String, String> commands) throws Exception {
        var first = commands.incr(name);
        var second = commands.eval(INCREMENT, ScriptOutputType.INTEGER, name);
        equal(List.of(first.get(), second.get()), List.of(1L, 2L));
        System.out.println(name + " ok");
    }

    private static void redisson(String name, Consumer<Config> connect) throws Exception {
        var config = new Config();
        connect.accept(config);
        var client = Redisson.create(config);
        try {
            var lock = client.getLock(name);
            long otherThread = Long.MAX_VALUE;
            lock.lock();
            equal(lock.tryLockAsync(otherThread).get(), false);
            var waiting = lock.lockAsync(otherThread);
            lock.unlock();
            waiting.get();
            equal(lock.isHeldByThread(otherThread), true);

            var queue = client.getBlockingQueue(name + ":queue");
            var job = queue.takeAsync();
            queue.put("job");
            equal(job.get(), "job");
        } finally {
            client.shutdown();
        }
        System.out.println(name + " ok");
    }

    private static Set<HostAndPort> hosts(List<String> addresses) {
        return addresses.stream().map(HostAndPort::from).collect(Collectors.toSet());
    }

    private static String[] urls(List<String> addresses) {
        return addresses.stream().map(address -> "redis://" + address).toArray(String[]::new);
    }

    private static void equal(Object got, Object wanted) {
        if (!wanted.equals(got)) {
            throw new AssertionError("wanted " + wanted + ", got " + got);
        }
    }
}
