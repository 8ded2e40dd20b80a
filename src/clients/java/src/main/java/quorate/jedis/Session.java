package quorate.jedis;

import java.io.IOException;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.HexFormat;
import redis.clients.jedis.HostAndPort;

/**
 * The protocol of docs/resumable.md. The thread that reads does all waiting and connecting, without the lock. Other threads may write,
 * as those of a subscriber do, or close.
 */
final class Session {
    private static final int PIECE = 512 << 10;
    private static final int PAUSE_MILLIS = 100;
    private static final SecureRandom RANDOM = new SecureRandom();

    private final Cluster cluster;
    private final String session = HexFormat.of().toHexDigits(RANDOM.nextLong()) + HexFormat.of().toHexDigits(RANDOM.nextLong());

    // Only for the thread that reads.
    private final Bytes inbox = new Bytes();
    private HostAndPort address;
    private int failures;
    private long failedAt;
    private boolean probing;

    // Changed under the lock. `pending` is the protocol's `sent`, followed by its `queued`.
    private final Bytes pending = new Bytes();
    private int sent;
    private long number = 1;
    private byte[] state = new byte[0];
    private volatile boolean open = true;
    private volatile Link link;
    private volatile String ended;

    Session(Cluster cluster, HostAndPort address) {
        this.cluster = cluster;
        this.address = address;
    }

    /** Leaves errors to {@link #read}. */
    synchronized void write(ByteBuffer bytes) {
        if (ended == null) {
            pending.add(bytes);
        }
    }

    synchronized void flush() {
        int length = Math.min(pending.size() - sent, PIECE);
        if (length > 0 && !open && ended == null) {
            sent += length;
            openStep(sent - length);
        }
    }

    /** The timeout counts only while no step is open; 0 is none. */
    int read(byte[] to, int offset, int length, int timeoutMillis) throws IOException {
        long idleSince = System.nanoTime();
        while (inbox.size() == 0) {
            requireAlive();
            boolean busy = isBusy();
            if (!busy && timeoutMillis > 0 && System.nanoTime() - idleSince > timeoutMillis * 1_000_000L) {
                throw new SocketTimeoutException("Read timed out");
            }
            advance(true);
            if (busy) {
                idleSince = System.nanoTime();
            }
        }
        int count = Math.min(length, inbox.size());
        inbox.take(count).get(to, offset, count);
        return count;
    }

    private synchronized boolean isBusy() {
        return open && (!probing || pending.size() > 0);
    }

    /** The client-side cache looks for invalidations with this. */
    int available() throws IOException {
        for (boolean moved = true; moved && inbox.size() == 0;) {
            requireAlive();
            moved = advance(failures > 0 || probing);
        }
        return inbox.size();
    }

    private synchronized void requireAlive() throws IOException {
        if (ended != null && sent > 0) {
            throw new UnknownOutcomeException(session + "-" + number, ended);
        }
        if (ended != null) {
            throw new IOException(ended);
        }
    }

    /** Returns whether there may be more to do at once. */
    private boolean advance(boolean wait) {
        try {
            if (link == null) {
                connect();
            }
            var frame = link.poll(wait);
            if (frame == null) {
                requireProgress();
                return wait || probing;
            }
            apply(frame);
        } catch (IOException e) {
            failOver(e);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            end("the thread was interrupted during a failover");
        }
        return true;
    }

    private synchronized void requireProgress() throws IOException {
        if (open) {
            link.requireProgress();
        } else if (link.isSilent()) {
            // Otherwise a subscriber or a cache would never miss its node.
            probing = true;
            openStep(sent);
        }
    }

    private void connect() throws IOException, InterruptedException {
        if (failures > 0) {
            Thread.sleep(PAUSE_MILLIS);
        }
        attach(cluster.dial(address));
        cluster.verify(link.greet());
        resume();
    }

    private synchronized void attach(Link dialed) throws IOException {
        link = dialed;
        if (ended != null) {
            throw new IOException(ended);
        }
    }

    private synchronized void resume() {
        link.add("RESUME", Link.bytes(session), Link.bytes(Long.toString(number)), ByteBuffer.wrap(state));
        int from = 0;
        for (; sent - from > PIECE; from += PIECE) {
            link.add("PART", pending.view(from, PIECE));
        }
        openStep(from);
    }

    private void openStep(int from) {
        open = true;
        link.add("STEP", pending.view(from, sent - from));
        link.send();
    }

    private synchronized void apply(Link.Frame frame) throws IOException {
        switch (frame.kind()) {
            case "DONE" -> endStep(frame);
            case "PUSH" -> inbox.add(frame.data());
            case "NODES" -> cluster.learn(Link.text(frame.data()));
            case "FAIL" -> end(address + " cannot continue the connection: " + Link.text(frame.data()));
            case "END" -> {
                inbox.add(frame.data());
                sent = 0;
                end(address + " closed the connection; commands without a reply have not run");
            }
            default -> {
                // Newer nodes may send other kinds.
            }
        }
    }

    private void endStep(Link.Frame frame) throws IOException {
        if (!open || frame.consumed() < 0 || frame.consumed() > sent) {
            throw new IOException("the node ended a step of " + frame.consumed() + " bytes that it was not given");
        }
        number++;
        pending.take(frame.consumed());
        sent -= frame.consumed();
        if (frame.state().hasRemaining()) {
            state = new byte[frame.state().remaining()];
            frame.state().get(state);
        }
        inbox.add(frame.data());
        if (failures > 0) {
            cluster.prefer(address);
        }
        failures = 0;
        probing = false;
        open = false;
        if (frame.more()) {
            openStep(sent);
        }
        flush();
    }

    private synchronized void failOver(IOException failure) {
        if (link != null) {
            link.close();
        }
        link = null;
        open = true;
        if (failures++ == 0) {
            failedAt = System.nanoTime();
        }
        if (cluster.isHopeless(failures, Duration.ofNanos(System.nanoTime() - failedAt))) {
            end("no node works; check the cluster and the addresses; the last failure was at " + address + ": " + failure.getMessage());
        }
        address = cluster.after(address);
    }

    /** Says QUIT if nothing is under way. Otherwise the cluster keeps the last replies for a retry. */
    synchronized void close() {
        if (ended == null && !open && pending.size() == 0 && link != null) {
            open = true;
            link.add("STEP", Link.bytes("*1\r\n$4\r\nQUIT\r\n"));
            link.send();
        }
        end("the connection was closed");
    }

    synchronized void end(String reason) {
        if (ended == null) {
            ended = reason;
        }
        if (link != null) {
            link.close();
        }
    }
}
