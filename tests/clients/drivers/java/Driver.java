import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.GsonBuilder;
import com.google.gson.annotations.SerializedName;
import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.FileInputStream;
import java.io.InputStreamReader;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import quorate.jedis.Condition;
import quorate.jedis.Quorate;
import quorate.jedis.UnknownOutcomeException;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.Pipeline;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.Response;
import redis.clients.jedis.SslOptions;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.csc.CacheConfig;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.exceptions.JedisNoScriptException;
import redis.clients.jedis.util.Pool;
import redis.clients.jedis.util.PrefixedKeyArgumentPreProcessor;

/**
 * The driver of the Java package for tests/clients/packages.py.
 * "watch" and "begin" use a JedisPool, "burst" both, and all else a RedisClient.
 */
final class Driver {
    record Config(List<String> nodes, String user, String password, int db, String ca, boolean resp3, boolean plain,
            boolean sentinel, boolean cache, String prefix, @SerializedName("deadline_ms") Long deadline,
            @SerializedName("timeout_ms") Integer timeout, String url) {
    }

    record Request(String op, Config config, List<String> args, List<List<String>> commands, String key, String source,
            List<String> keys, String channel, int workers, int rounds, int tries, boolean swallow, boolean pipelined, String fail,
            boolean pooled, int count, List<List<String>> conditions) {
    }

    private final UnifiedJedis client;
    private final Pool<Jedis> pool;
    private final Map<String, String> scripts = new HashMap<>();
    private final BlockingQueue<String> messages = new LinkedBlockingQueue<>();
    private volatile JedisPubSub subscription;
    private volatile boolean closed;
    private volatile UnifiedJedis latest;
    private Supplier<UnifiedJedis> defaultClients;
    private Jedis begun;
    private Thread caller;
    private Load load;

    @SuppressWarnings("deprecation")
    private Driver(Config config) throws Exception {
        var options = DefaultJedisClientConfig.builder().user(config.user).password(config.password).database(config.db)
                .protocol(config.resp3 ? RedisProtocol.RESP3 : RedisProtocol.RESP2)
                .timeoutMillis(config.timeout == null ? Protocol.DEFAULT_TIMEOUT : config.timeout)
                .commandKeyArgumentPreProcessor(config.prefix == null ? null : new PrefixedKeyArgumentPreProcessor(config.prefix))
                .sslOptions(config.ca == null ? null : trusting(config.ca)).build();
        var connections = new ConnectionPoolConfig();
        connections.setMaxTotal(-1);
        connections.setMaxIdle(-1);
        if (config.sentinel) {
            var sentinels = config.nodes.stream().map(HostAndPort::from).collect(Collectors.toSet());
            client = RedisSentinelClient.builder().masterName("mymaster").sentinels(sentinels).clientConfig(options).build();
            pool = new JedisSentinelPool("mymaster", sentinels, options, DefaultJedisClientConfig.builder().build());
        } else if (config.plain) {
            var node = HostAndPort.from(config.nodes.get(0));
            client = RedisClient.builder().hostAndPort(node).clientConfig(options).poolConfig(connections).build();
            pool = new JedisPool(node, options);
        } else {
            var deadline = config.deadline == null ? Quorate.DEFAULT_DEADLINE : Duration.ofMillis(config.deadline);
            Supplier<RedisClient.Builder> builders = () -> config.url == null ? Quorate.builder(config.nodes, deadline)
                    : Quorate.builder(config.url, deadline);
            client = builders.get().clientConfig(options).poolConfig(connections)
                    .cacheConfig(config.cache ? CacheConfig.builder().build() : null).build();
            defaultClients = () -> builders.get().clientConfig(options).build();
            pool = config.url == null ? Quorate.pool(new GenericObjectPoolConfig<>(), config.nodes, options, deadline)
                    : Quorate.pool(new GenericObjectPoolConfig<>(), config.url, options, deadline);
        }
    }

    private static SslOptions trusting(String ca) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        try (var pem = new FileInputStream(ca)) {
            store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(pem));
        }
        var bytes = new ByteArrayOutputStream();
        char[] password = "public".toCharArray();
        store.store(bytes, password);
        return SslOptions.builder().trustStoreType("JKS").truststore(() -> new ByteArrayInputStream(bytes.toByteArray()), password).build();
    }

    private void close() {
        closed = true;
        if (subscription != null && subscription.isSubscribed()) {
            try {
                subscription.unsubscribe();
            } catch (JedisException e) {
                System.err.println("the subscription has already ended: " + e);
            }
        }
        client.close();
        pool.close();
    }

    private Object handle(Request request) throws InterruptedException {
        return switch (request.op) {
            case "open" -> "OK";
            case "call" -> client.executeCommand(command(request.args));
            case "pipeline" -> pipeline(request.commands);
            case "multi" -> multi(request.commands);
            case "conditional" -> conditional(request);
            case "watch" -> watch(request.key);
            case "script" -> script(request);
            case "transaction" -> transactions(request);
            case "late" -> latest.executeCommand(command(request.args));
            case "begin" -> begin(request.args);
            case "abandon" -> abandon();
            case "burst" -> burst(request.key, request.count);
            case "subscribe" -> subscribe(request.channel);
            case "message" -> messages.take();
            case "start" -> start(request);
            case "stop" -> load.stop();
            default -> throw new IllegalArgumentException("unknown op " + request.op);
        };
    }

    private static CommandArguments command(List<String> args) {
        return new CommandArguments(() -> args.get(0).getBytes(UTF_8)).addObjects(args.subList(1, args.size()));
    }

    private String begin(List<String> args) {
        var jedis = pool.getResource();
        begun = jedis;
        caller = background(() -> {
            try (jedis) {
                jedis.getConnection().executeCommand(command(args));
            } catch (JedisException e) {
                System.err.println("the call in the background has ended with " + e);
            }
        });
        return "OK";
    }

    private String abandon() throws InterruptedException {
        begun.disconnect();
        caller.join();
        return "OK";
    }

    private List<String> burst(String key, int count) throws InterruptedException {
        var errors = Collections.synchronizedList(new ArrayList<String>());
        var calls = new AtomicInteger();
        try (var limited = defaultClients.get()) {
            Runnable call = () -> {
                try (var jedis = calls.incrementAndGet() % 2 == 0 ? pool.getResource() : null) {
                    (jedis == null ? limited : jedis).incr(key);
                } catch (RuntimeException e) {
                    errors.add(e.toString());
                }
            };
            for (var thread : Stream.generate(() -> background(call)).limit(count).toList()) {
                thread.join();
            }
        }
        return errors;
    }

    private Object pipeline(List<List<String>> commands) {
        try (var pipeline = (Pipeline) client.pipelined()) {
            commands.forEach(args -> pipeline.sendCommand(command(args)));
            return pipeline.syncAndReturnAll();
        }
    }

    private Object multi(List<List<String>> commands) {
        try (var transaction = client.multi()) {
            commands.forEach(args -> transaction.sendCommand(command(args)));
            return transaction.exec();
        }
    }

    private Object conditional(Request request) {
        var conditions = request.conditions.stream().map(words -> switch (words.get(0)) {
            case "NX" -> Condition.absent(words.get(1));
            case "XX" -> Condition.exists(words.get(1).getBytes(UTF_8));
            case "IFEQ" -> Condition.equalTo(words.get(1), words.get(2));
            default -> Condition.differs(words.get(1), words.get(2));
        }).toArray(Condition[]::new);
        try (var jedis = request.key.isEmpty() ? null : pool.getResource()) {
            if (jedis != null) {
                jedis.watch(request.key);
            }
            if (!request.args.isEmpty()) {
                send(client, request.args);
            }
            try (var transaction = jedis == null ? Quorate.multi(client, conditions) : Quorate.multi(jedis, conditions)) {
                request.commands.forEach(args -> transaction.sendCommand(command(args)));
                return transaction.exec();
            }
        }
    }

    private long watch(String key) {
        try (var jedis = pool.getResource()) {
            while (true) {
                jedis.watch(key);
                String old = jedis.get(key);
                long next = old == null ? 1 : Long.parseLong(old) + 1;
                var transaction = jedis.multi();
                transaction.set(key, Long.toString(next));
                if (transaction.exec() != null) {
                    return next;
                }
            }
        }
    }

    private Object script(Request request) {
        try {
            return client.evalsha(scripts.computeIfAbsent(request.source, client::scriptLoad), request.keys, request.args);
        } catch (JedisNoScriptException | JedisConnectionException e) {
            // A connection ends if a script that it has loaded is lost. Jedis has no helper for scripts, and never reconnects in a call.
            if (e instanceof JedisConnectionException && !e.getMessage().contains("have not run")) {
                throw e;
            }
            return client.eval(request.source, request.keys, request.args);
        }
    }

    private Object transactions(Request request) throws InterruptedException {
        var results = Collections.synchronizedList(new ArrayList<>());
        var failure = new AtomicReference<Throwable>();
        Runnable worker = () -> {
            try {
                for (int round = 0; round < request.rounds; round++) {
                    var calls = new AtomicInteger();
                    Function<UnifiedJedis, Object> work = tx -> steps(request, tx, calls.incrementAndGet() == 1);
                    results.add(request.pooled ? Quorate.runTransaction(pool, request.tries, work)
                            : Quorate.runTransaction(client, request.tries, work));
                }
            } catch (RuntimeException | AssertionError e) {
                failure.set(e);
            }
        };
        for (var thread : Stream.generate(() -> background(worker)).limit(request.workers).toList()) {
            thread.join();
        }
        if (failure.get() != null) {
            throw failure.get() instanceof RuntimeException e ? e : new IllegalStateException(failure.get());
        }
        return results;
    }

    /** A pipeline stays open if the function fails. */
    private List<Object> steps(Request request, UnifiedJedis tx, boolean isFirst) {
        latest = tx;
        var replies = new ArrayList<>();
        var pipeline = tx.pipelined();
        var responses = new ArrayList<Response<Object>>();
        for (var words : request.commands) {
            String first = words.get(0);
            hiding(request, () -> {
                if (first.equals("OUTSIDE") || first.equals("FIRST")) {
                    if (isFirst || first.equals("OUTSIDE")) {
                        send(client, words.subList(1, words.size()));
                    }
                } else if (first.equals("SCRIPT")) {
                    replies.add(tx.eval(words.get(1), 1, words.get(2)));
                } else if (request.pipelined) {
                    responses.add(pipeline.sendCommand(command(words)));
                } else {
                    replies.add(send(tx, words));
                }
            });
        }
        if (request.fail.equals("abort")) {
            throw new AssertionError("on purpose");
        }
        if (request.fail.equals("error")) {
            throw new IllegalStateException("on purpose");
        }
        hiding(request, pipeline::sync);
        responses.forEach(response -> hiding(request, () -> replies.add(response.get())));
        return replies;
    }

    /** Only {@code get} uses a client-side cache and a prefix. */
    private static Object send(UnifiedJedis to, List<String> words) {
        return words.get(0).equals("GET") ? to.get(words.get(1)) : to.executeCommand(command(words));
    }

    private static void hiding(Request request, Runnable step) {
        try {
            step.run();
        } catch (RuntimeException e) {
            if (!request.swallow) {
                throw e;
            }
        }
    }

    private String subscribe(String channel) {
        var subscribed = new CompletableFuture<String>();
        subscription = new JedisPubSub() {
            @Override
            public void onSubscribe(String name, int count) {
                subscribed.complete("OK");
            }

            @Override
            public void onMessage(String name, String message) {
                messages.add(message);
            }
        };
        background(() -> {
            while (!closed && !subscribed.isCompletedExceptionally()) {
                try {
                    client.subscribe(subscription, channel);
                } catch (JedisConnectionException e) {
                    System.err.println("subscribing again after " + e);
                } catch (JedisException e) {
                    subscribed.completeExceptionally(e);
                }
            }
        });
        return subscribed.join();
    }

    private static Thread background(Runnable work) {
        var thread = new Thread(work);
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    private String start(Request request) {
        load = new Load();
        for (int i = 0; i < request.workers; i++) {
            String key = request.key + ":" + i;
            load.workers.add(background(() -> load.count(client, key)));
        }
        return "OK";
    }

    private static final class Load {
        private final transient List<Thread> workers = new ArrayList<>();
        private transient volatile boolean stopped;
        private long acknowledged;
        private long errors;
        private long wrong;
        @SerializedName("first_error")
        private String firstError;

        void count(UnifiedJedis client, String key) {
            long previous = 0;
            while (!stopped) {
                try {
                    long reply = client.incr(key);
                    synchronized (this) {
                        acknowledged++;
                        wrong += reply == previous + 1 ? 0 : 1;
                    }
                    previous = reply;
                } catch (RuntimeException e) {
                    synchronized (this) {
                        firstError = errors++ == 0 ? e.toString() : firstError;
                    }
                }
            }
        }

        Load stop() throws InterruptedException {
            stopped = true;
            for (var worker : workers) {
                worker.join();
            }
            return this;
        }
    }

    private static Object toJson(Object value) {
        if (value instanceof UnknownOutcomeException e) {
            return Map.of("error", e.getMessage(), "id", e.getId());
        }
        if (value instanceof Exception e) {
            return Map.of("error", e instanceof JedisException ? e.getMessage() : e.toString());
        }
        if (value instanceof List<?> list) {
            return list.stream().flatMap(item -> item instanceof Map.Entry<?, ?> e ? Stream.of(e.getKey(), e.getValue()) : Stream.of(item))
                    .map(Driver::toJson).toList();
        }
        return value instanceof byte[] bytes ? new String(bytes, UTF_8) : value;
    }

    public static void main(String[] args) throws Exception {
        var json = new GsonBuilder().serializeNulls().create();
        var driver = new Driver(json.fromJson(args[0], Config.class));
        var in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            var request = json.fromJson(line, Request.class);
            Object reply;
            try {
                if (request.op.equals("open")) {
                    driver.close();
                    driver = new Driver(request.config);
                }
                reply = Collections.singletonMap("ok", toJson(driver.handle(request)));
            } catch (RuntimeException e) {
                reply = toJson(e);
            }
            System.out.write((json.toJson(reply) + "\n").getBytes(UTF_8));
            System.out.flush();
        }
        driver.close();
    }
}
