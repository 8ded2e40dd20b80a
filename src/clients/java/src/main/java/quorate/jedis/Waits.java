package quorate.jedis;

/** How long a thread has waited for a connection during an outage. Jedis doesn't pass that on to the call, whose limits include it. */
final class Waits {
    /** A call that begins later is not the one that has waited. */
    private static final long GAP_NANOS = 200_000_000;
    private static final ThreadLocal<long[]> LATEST = new ThreadLocal<>();

    private Waits() {
    }

    /** The wait ends now. */
    static void note(long since) {
        long now = System.nanoTime();
        long[] latest = LATEST.get();
        boolean continues = latest != null && since - latest[1] < GAP_NANOS && latest[0] - since < 0;
        LATEST.set(new long[] {continues ? latest[0] : since, now});
    }

    /** Returns the nanoseconds that count toward a call which begins now. */
    static long take(long now) {
        long[] latest = LATEST.get();
        LATEST.remove();
        return latest == null || now - latest[1] > GAP_NANOS ? 0 : latest[1] - latest[0];
    }
}
