package quorate.jedis;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.HashSet;
import java.util.Set;
import org.slf4j.LoggerFactory;
import redis.clients.jedis.HostAndPort;

/** Has the nodes of one client settle the abandoned steps of their cluster. Its thread exists only while there are some. */
final class Settler {
    private static final int FIRST_ROUND_MILLIS = 250;
    private static final int EXIT_MILLIS = 3000;

    private final Cluster cluster;
    private Thread thread;
    private long until;

    Settler(Cluster cluster) {
        this.cluster = cluster;
    }

    /** Keeps trying for another deadline from now. */
    void start() {
        Thread started;
        Thread hook;
        synchronized (this) {
            until = System.nanoTime() + cluster.deadlineNanos();
            if (thread != null) {
                return;
            }
            hook = new Thread(this::delayExit, "quorate-exit");
            started = new Thread(() -> run(hook), "quorate-settler");
            started.setDaemon(true);
            thread = started;
            boolean isHooked = changeHooks(() -> Runtime.getRuntime().addShutdownHook(hook));
            started.start();
            if (isHooked) {
                return;
            }
        }
        delayExit();
    }

    /** Returns false if the process is already exiting. */
    private static boolean changeHooks(Runnable change) {
        try {
            change.run();
            return true;
        } catch (IllegalStateException e) {
            return false;
        }
    }

    private void delayExit() {
        Thread running;
        synchronized (this) {
            running = thread;
        }
        try {
            if (running != null) {
                running.join(EXIT_MILLIS);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private void run(Thread hook) {
        var failed = new HashSet<HostAndPort>();
        try {
            for (var step = next(); step != null; step = next()) {
                settle(step, failed);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        } finally {
            synchronized (this) {
                thread = thread == Thread.currentThread() ? null : thread;
            }
            changeHooks(() -> Runtime.getRuntime().removeShutdownHook(hook));
        }
    }

    private synchronized Abandoned.Step next() {
        var step = isOver() ? null : Abandoned.oldest(cluster.id());
        if (step == null) {
            thread = null;
        }
        return step;
    }

    private synchronized boolean isOver() {
        return System.nanoTime() - until > 0;
    }

    /** {@code failed} spares each further step the wait for a node that hangs. */
    private void settle(Abandoned.Step step, Set<HostAndPort> failed) throws InterruptedException {
        var addresses = cluster.addresses();
        var address = addresses.contains(step.node()) && !failed.contains(step.node()) ? step.node()
                : addresses.stream().filter(other -> !failed.contains(other)).findFirst().orElse(addresses.get(0));
        for (int attempt = 0; isWaiting(step); attempt++) {
            boolean isFirstRound = attempt < addresses.size();
            try {
                ask(step, address, isFirstRound ? FIRST_ROUND_MILLIS : Link.SILENCE_MILLIS);
                failed.remove(address);
                return;
            } catch (IOException e) {
                failed.add(address);
                if (isOver()) {
                    LoggerFactory.getLogger(Quorate.class).warn("The step {}-{} is not settled, so writes will wait for it; {}: {}",
                            step.session(), step.number(), address, e.getMessage());
                    return;
                }
            }
            address = cluster.after(address);
            Thread.sleep(Link.PAUSE_MILLIS);
        }
    }

    private static boolean isWaiting(Abandoned.Step step) {
        return Abandoned.oldest(step.cluster()) == step;
    }

    private void ask(Abandoned.Step step, HostAndPort address, int millis) throws IOException {
        var link = cluster.connect(address, millis);
        try {
            if (!link.cluster().equals(step.cluster())) {
                Abandoned.remove(step); // its cluster has been replaced
                return;
            }
            link.resume(step.session(), step.number(), step.state(), ByteBuffer.wrap(step.sent()), "ABANDON");
            while (isWaiting(step)) {
                var frame = link.poll(Link.POLL_MILLIS);
                if (frame == null) {
                    link.requireProgress();
                } else if (frame.kind().equals("END") || frame.kind().equals("FAIL")) {
                    Abandoned.remove(step);
                }
            }
        } finally {
            link.close();
        }
    }
}
