import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RBlockingQueue;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** The parts of drill.py by Redisson. With the argument `locks`, each job takes one lock. With `queue`, it passes through a queue. */
final class RedissonJobs {
    private static final int THREADS = 4;
    private static final int HOLD_MS = 10;
    private static final AtomicInteger HOLDERS = new AtomicInteger();

    private interface Work {
        void run() throws InterruptedException;
    }

    private static RedissonClient connect(Settings settings) {
        var config = new Config();
        var urls = settings.nodes().stream().map(node -> "redis://" + node).toArray(String[]::new);
        if (settings.sentinel()) {
            config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(urls).setDatabase(settings.db());
        } else {
            config.useSingleServer().setAddress(urls[0]).setDatabase(settings.db());
        }
        return Redisson.create(config);
    }

    private static void say(String kind, String text) {
        System.out.println(kind + " " + text.replace('\n', ' '));
    }

    private static void repeat(int threads, Work work) {
        Runnable loop = () -> {
            while (true) {
                try {
                    work.run();
                } catch (RuntimeException | InterruptedException error) {
                    say("error", error.toString());
                }
            }
        };
        for (int thread = 0; thread < threads; thread++) {
            new Thread(loop).start();
        }
    }

    private static void underLock(RedissonClient client, String job) throws InterruptedException {
        var lock = client.getLock("lock");
        lock.lock();
        if (HOLDERS.incrementAndGet() > 1) {
            say("shared", job);
        }
        try {
            // A write makes this last long enough for another thread to get the lock, also during a failover.
            client.getAtomicLong("count").incrementAndGet();
            Thread.sleep(HOLD_MS);
            say("ran", job);
        } finally {
            HOLDERS.decrementAndGet();
            release(lock, job);
        }
        say("sent", job);
    }

    /** Also frees a lock that outlives `unlock()`, which would otherwise stop the other threads for good. */
    private static void release(RLock lock, String job) {
        lock.unlock();
        if (lock.isHeldByCurrentThread()) {
            say("held", job);
            do {
                lock.unlock();
            } while (lock.isHeldByCurrentThread());
        }
    }

    private static void throughQueue(RBlockingQueue<String> queue, BlockingQueue<String> jobs) {
        repeat(THREADS, () -> {
            var job = jobs.take();
            queue.put(job);
            say("sent", job);
        });
        repeat(THREADS / 2, () -> say("ran", queue.take()));
        repeat(THREADS / 2, () -> {
            var job = queue.poll(1, TimeUnit.SECONDS);
            if (job != null) {
                say("ran", job);
            }
        });
    }

    public static void main(String[] args) {
        var client = connect(Settings.parse(System.getenv("DRILL")));
        var jobs = new LinkedBlockingQueue<String>();
        if (args[0].equals("locks")) {
            repeat(THREADS, () -> underLock(client, jobs.take()));
        } else {
            throughQueue(client.getBlockingQueue("queue", StringCodec.INSTANCE), jobs);
        }
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(jobs::add);
        System.exit(0);
    }
}
