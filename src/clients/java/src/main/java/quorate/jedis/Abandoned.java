package quorate.jedis;

import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.Set;
import redis.clients.jedis.HostAndPort;

/** The abandoned steps of the process. They hold back all writes to their clusters, so no more of them come than there were connections. */
final class Abandoned {
    private static final long KEPT_NANOS = Duration.ofMinutes(10).toNanos();
    private static final Set<Step> STEPS = new LinkedHashSet<>();
    private static volatile boolean any;

    /** The arrays make each one differ from all others. */
    record Step(String cluster, HostAndPort node, String session, long number, byte[] state, byte[] sent, long at) {
    }

    private Abandoned() {
    }

    static synchronized void add(Step step) {
        STEPS.add(step);
        any = true;
    }

    static synchronized void remove(Step step) {
        STEPS.remove(step);
        changed();
    }

    static synchronized void forget(String cluster) {
        STEPS.removeIf(step -> step.cluster.equals(cluster));
        changed();
    }

    private static void changed() {
        any = !STEPS.isEmpty();
        Abandoned.class.notifyAll();
    }

    static boolean holdsBack(String cluster) {
        return any && oldest(cluster) != null;
    }

    /** Returns null if the cluster has none. */
    static synchronized Step oldest(String cluster) {
        if (STEPS.removeIf(step -> System.nanoTime() - step.at > KEPT_NANOS)) {
            changed();
        }
        return STEPS.stream().filter(step -> step.cluster.equals(cluster)).findFirst().orElse(null);
    }

    /** May return early. */
    static synchronized void await(String cluster, int millis) throws InterruptedException {
        if (holdsBack(cluster)) {
            Abandoned.class.wait(millis);
        }
    }
}
