package quorate.jedis;

import java.io.IOException;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;
import java.security.SecureRandom;
import java.util.HexFormat;
import java.util.concurrent.locks.ReentrantLock;
import redis.clients.jedis.HostAndPort;

/**
 * The protocol of docs/resumable.md. The thread that reads does all waiting and connecting, without the lock. Other threads may write,
 * as those of a subscriber do, or close.
 */
final class Session {
    /** What a session waits for before it connects. */
    interface Admission {
        Admission FREE = millis -> true;

        /** Returns false if the time has not been enough. */
        boolean enter(int millis) throws Exception;

        default void leave() {
        }
    }

    private static final SecureRandom RANDOM = new SecureRandom();
    private static final int KEPT_BYTES = 1 << 20;

    private final Cluster cluster;
    private final String session = HexFormat.of().toHexDigits(RANDOM.nextLong()) + HexFormat.of().toHexDigits(RANDOM.nextLong());

    // Only for the thread that reads. With a client-side cache, any thread may look for invalidations.
    private final ReentrantLock reader = new ReentrantLock();
    private final Bytes inbox = new Bytes();
    private Admission admission;
    private HostAndPort address;
    private int failures;
    private int refusals;
    private String lastFailure;
    private long failedAt;
    private long callStart;
    private boolean probing;

    // Changed under the lock. `pending` is the protocol's `sent`, followed by its `queued`.
    private final Bytes pending = new Bytes();
    private int sent;
    private long number = 1;
    private byte[] state = new byte[0];
    private String clusterId;
    private HostAndPort lastNode;
    /** An earlier step of the pending call had a write. Jedis drops its reply if the call fails. */
    private boolean hasWritten;
    /** The open step leaves writes of `sent` behind. */
    private boolean takesPart;
    /** What TAKES and HOLD have said, until the next DONE. */
    private boolean nextTakesPart;
    private byte[] failedState;
    /** The next step refuses writes because of a failure. Replies are kept until that is over. */
    private boolean isBehind;
    private final Bytes kept = new Bytes();
    /** Null unless the session has ended with an unknown outcome. */
    private String unknownId;
    private boolean isReady;
    /** `queued` waits for the replies to a handshake that was put off. */
    private volatile boolean isDeferred;
    /** `queued` waits for an abandoned step. */
    private volatile boolean isHeld;
    private volatile boolean open = true;
    private volatile Link link;
    private volatile String ended;

    Session(Cluster cluster, Admission admission) {
        this.cluster = cluster;
        this.admission = admission;
    }

    /** Makes the handshake the first step. Nothing follows it before {@link #ready}. */
    synchronized void defer(ByteBuffer handshake) {
        pending.add(handshake);
        sent = pending.size();
        isDeferred = sent > 0;
    }

    /** The handshake has succeeded. */
    synchronized void ready() {
        isReady = true;
        isDeferred = false;
        flush();
    }

    /** Leaves errors to {@link #read}. */
    synchronized void write(ByteBuffer bytes) {
        if (ended == null) {
            pending.add(bytes);
        }
    }

    synchronized void flush() {
        int length = Math.min(pending.size() - sent, Link.PIECE);
        if (length > 0 && !open && ended == null && !isDeferred) {
            isHeld = Abandoned.holdsBack(clusterId) && Effect.of(pending, pending.size()) == Effect.WRITE;
            if (!isHeld) {
                sent += length;
                openStep(sent - length);
            }
        }
    }

    /** The timeout ends a call with only reads that began at {@code since}, or a wait without any call; 0 is none. */
    int read(byte[] to, int offset, int length, int timeoutMillis, long since) throws IOException {
        reader.lock();
        try {
            callStart = since;
            long idleSince = System.nanoTime();
            while (!hasData()) {
                requireAlive();
                if (isBusy()) {
                    advance(allowance(timeoutMillis), true);
                    idleSince = System.nanoTime();
                } else if (timeoutMillis > 0 && System.nanoTime() - idleSince > timeoutMillis * 1_000_000L) {
                    throw new SocketTimeoutException("Read timed out");
                } else {
                    advance(Link.SILENCE_MILLIS, true);
                }
            }
            int count = Math.min(length, inbox.size());
            inbox.take(count).get(to, offset, count);
            return count;
        } finally {
            reader.unlock();
        }
    }

    /** Only the thread that reads may add to the inbox, so the last replies of a session that has ended get there now. */
    private boolean hasData() {
        if (ended != null && kept.size() > 0) {
            inbox.add(kept.take(kept.size()));
        }
        return inbox.size() > 0;
    }

    private synchronized boolean isBusy() {
        return isHeld || open && (!probing || pending.size() > 0);
    }

    /** The client-side cache looks for invalidations with this. */
    int available(int timeoutMillis) throws IOException {
        if (!reader.tryLock()) {
            return 0; // the other thread gets them
        }
        callStart = System.nanoTime();
        try {
            for (boolean moved = true; moved && inbox.size() == 0;) {
                requireAlive();
                boolean wait = failures > 0 || probing;
                moved = advance(wait ? allowance(timeoutMillis) : Link.SILENCE_MILLIS, wait);
            }
            return inbox.size();
        } catch (IOException e) {
            Waits.note(callStart); // Jedis goes on to ask a node
            throw e;
        } finally {
            reader.unlock();
        }
    }

    private synchronized void requireAlive() throws IOException {
        if (unknownId != null) {
            throw new UnknownOutcomeException(unknownId, ended);
        }
        if (ended != null) {
            throw new IOException(ended);
        }
    }

    /** Returns the milliseconds that the next wait may take. It looks at the commands only to connect, or when the time is up. */
    private synchronized int allowance(int timeoutMillis) throws SocketTimeoutException {
        int limit = Cluster.readMillis(timeoutMillis);
        long left = limit == 0 ? Link.SILENCE_MILLIS : limit - (System.nanoTime() - callStart) / 1_000_000;
        if (left <= 0 || link == null) {
            if (hasWritten || link != null && link.isReceiving(limit) || Effect.of(pending, pending.size()) != Effect.READ) {
                return Link.SILENCE_MILLIS;
            }
        }
        if (left > 0) {
            return (int) Math.min(left, Link.SILENCE_MILLIS);
        }
        if (link != null || failures > 0) {
            cluster.prefer(link == null ? address : cluster.after(address));
        }
        String detail = link != null ? " at " + address : lastFailure == null ? "" : "; " + lastFailure;
        giveUp("Read timed out after " + limit + " ms" + detail, false);
        cluster.setTroubled(true);
        throw new SocketTimeoutException(ended);
    }

    /** Returns whether there may be more to do at once. */
    private boolean advance(int millis, boolean wait) {
        try {
            if (isHeld && !open) {
                return wait && awaitAbandoned();
            }
            if (link == null) {
                connect(millis);
                return true;
            }
            var frame = link.poll(wait ? Math.min(millis, Link.POLL_MILLIS) : 0);
            if (frame == null) {
                requireProgress();
                return wait || probing;
            }
            apply(frame);
        } catch (IOException e) {
            failOver(e);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            giveUp("the thread was interrupted during a failover", true);
        }
        return true;
    }

    private boolean awaitAbandoned() throws InterruptedException {
        cluster.settle();
        Abandoned.await(clusterId, Link.PAUSE_MILLIS);
        flush();
        if (isHeld && isPastDeadline(callStart)) {
            cluster.setTroubled(true);
            giveUp("the write was not sent, since no node has settled an earlier one that was given up; check the cluster", true);
        }
        return true;
    }

    private boolean isPastDeadline(long since) {
        return System.nanoTime() - since >= cluster.deadlineNanos();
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

    private void connect(int millis) throws IOException, InterruptedException {
        if (admission != null && !enter(Math.min(millis, Link.POLL_MILLIS))) {
            return;
        }
        if (address == null) {
            address = cluster.preferred();
        }
        int pause = failures > 0 ? Math.min(Link.PAUSE_MILLIS, millis) : 0;
        if (pause > 0) {
            Thread.sleep(pause);
        }
        if (pause < millis && !isReplaced()) {
            resume(cluster.connect(address, millis - pause));
        }
    }

    private boolean enter(int millis) throws InterruptedException {
        try {
            if (admission.enter(millis)) {
                admission = null;
            } else if (isPastDeadline(callStart)) {
                giveUp("the pool has had no free connection since a node failed; check the cluster", false);
            }
        } catch (InterruptedException e) {
            throw e;
        } catch (Exception e) {
            giveUp("the pool gives no connection: " + e, false);
        }
        return admission == null;
    }

    /** Gives up if so. A session that has not got beyond its first step belongs to no cluster yet. */
    private synchronized boolean isReplaced() {
        boolean isReplaced = number > 1 && !clusterId.equals(cluster.id());
        if (isReplaced) {
            giveUp("cluster " + cluster.id() + " has replaced " + clusterId + ", and new connections go there", false);
        }
        return isReplaced;
    }

    private synchronized void resume(Link greeted) {
        if (isReplaced() || ended != null) {
            greeted.close();
            return;
        }
        link = greeted;
        clusterId = greeted.cluster();
        lastNode = address;
        link.resume(session, number, state, pending.view(0, sent), "STEP");
    }

    private void openStep(int from) {
        open = true;
        link.add("STEP", pending.view(from, sent - from));
        link.send();
    }

    private synchronized void apply(Link.Frame frame) throws IOException {
        if (ended != null) {
            return; // the step may be abandoned
        }
        switch (frame.kind()) {
            case "DONE" -> endStep(frame);
            case "TAKES" -> nextTakesPart = true;
            case "HOLD" -> failedState = copy(frame.state());
            case "PUSH" -> deliver(frame.data());
            case "NODES" -> cluster.learn(clusterId, Link.text(frame.data()));
            case "FAIL" -> giveUp(address + " cannot continue the connection: " + Link.text(frame.data()), false);
            case "END" -> {
                isBehind = false;
                deliver(frame.data());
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
        hasWritten = frame.consumed() < pending.size() && (hasWritten || Effect.of(pending, frame.consumed()) == Effect.WRITE);
        pending.take(frame.consumed());
        sent -= frame.consumed();
        if (frame.state().hasRemaining()) {
            state = copy(frame.state());
        }
        takeOutlook(frame.more() || sent < pending.size() && !isDeferred);
        deliver(frame.data());
        if (failures > 0) {
            cluster.prefer(address);
        }
        if (isReady) {
            cluster.setTroubled(false);
        }
        failures = 0;
        lastFailure = null;
        probing = false;
        open = false;
        if (frame.more()) {
            openStep(sent);
        }
        flush();
    }

    private static byte[] copy(ByteBuffer bytes) {
        var copy = new byte[bytes.remaining()];
        bytes.get(copy);
        return copy;
    }

    private void takeOutlook(boolean hasMore) {
        takesPart = nextTakesPart;
        isBehind = hasMore && failedState != null;
        if (isBehind) {
            state = failedState;
            link.add("BEHIND", ByteBuffer.allocate(0)); // it is sent with the next step
        }
        nextTakesPart = false;
        failedState = null;
    }

    private void deliver(ByteBuffer data) {
        if (isBehind && kept.size() + data.remaining() <= KEPT_BYTES) {
            kept.add(data);
            return;
        }
        if (kept.size() > 0) {
            inbox.add(kept.take(kept.size()));
        }
        inbox.add(data);
    }

    private synchronized void failOver(IOException failure) {
        nextTakesPart = false;
        failedState = null;
        if (link != null) {
            link.close();
        }
        link = null;
        open = true;
        if (ended != null) {
            return;
        }
        if (failures++ == 0) {
            failedAt = isDeferred ? callStart : System.nanoTime();
        }
        refusals = Link.isWorthWaiting(failure) ? 0 : refusals + 1;
        lastFailure = "the last failure was at " + address + ": " + failure.getMessage();
        cluster.setTroubled(!cluster.isHopeless(refusals));
        if (cluster.isHopeless(refusals) || isPastDeadline(failedAt)) {
            giveUp("no node works; check the cluster and the addresses; " + lastFailure, true);
        }
        address = cluster.after(address);
    }

    /** Says QUIT if nothing is under way. Otherwise the cluster keeps the last replies for ten minutes. */
    synchronized void close() {
        if (ended == null && !open && pending.size() == 0 && link != null) {
            open = true;
            link.add("STEP", Link.bytes("*1\r\n$4\r\nQUIT\r\n"));
            link.send();
        }
        giveUp("the connection was closed", true);
    }

    /** Ends the session. {@code abandons} is false if no node could settle its step. */
    synchronized void giveUp(String reason, boolean abandons) {
        if (ended != null) {
            return;
        }
        boolean isWriting = open && Effect.of(pending, sent) == Effect.WRITE;
        if (isWriting || hasWritten) {
            // The error ends a whole pipeline, so an id has to stand for all of its writes.
            boolean isPartial = hasWritten || takesPart || sent < pending.size() && !Commands.areAtomic(pending);
            unknownId = isPartial ? "" : session + "-" + number;
        }
        end(reason);
        if (isWriting && abandons && clusterId.equals(cluster.id())) {
            var bytes = new byte[sent];
            pending.view(0, sent).get(bytes);
            Abandoned.add(new Abandoned.Step(clusterId, lastNode, session, number, state, bytes, System.nanoTime()));
            cluster.settle();
        }
    }

    private void end(String reason) {
        ended = reason;
        if (link != null) {
            link.close();
        }
    }
}
