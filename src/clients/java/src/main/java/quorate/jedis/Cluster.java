package quorate.jedis;

import java.io.IOException;
import java.net.Socket;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import redis.clients.jedis.DefaultJedisSocketFactory;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.exceptions.JedisConnectionException;

/** What the connections of a client share. Jedis casts socket factories to this superclass. */
final class Cluster extends DefaultJedisSocketFactory {
    private static final Pattern ADDRESS = Pattern.compile("\\[?([^\\[\\]/@\\s]+)]?:(\\d{1,5})");
    private static final int DEFAULT_READ_MILLIS = 5000;
    private static final Duration WRITES_KEPT = Duration.ofMinutes(10);
    private static final ThreadLocal<Socket> OFFERED = new ThreadLocal<>();

    private final List<HostAndPort> given;
    private final JedisClientConfig config;
    private final long deadlineNanos;
    private final Duration patience;
    private final int socketTimeoutMillis;
    private final Settler settler = new Settler(this);
    private volatile List<HostAndPort> all;
    private volatile HostAndPort working;
    private volatile String id;
    private volatile boolean troubled;

    Cluster(List<String> nodes, JedisClientConfig config, Duration deadline) {
        if (nodes.isEmpty()) {
            throw new IllegalArgumentException("the list of nodes is empty; give at least one host:port");
        }
        if (deadline.compareTo(WRITES_KEPT) >= 0) {
            throw new IllegalArgumentException(
                    "the deadline is " + deadline + "; give one below ten minutes, after which the cluster may have forgotten a write");
        }
        this.config = config;
        deadlineNanos = deadline.toNanos();
        socketTimeoutMillis = config.getSocketTimeoutMillis();
        long readNanos = readMillis(socketTimeoutMillis) * 1_000_000L;
        patience = Duration.ofNanos(Math.max(0, readNanos > 0 ? Math.min(readNanos, deadlineNanos) : deadlineNanos));
        given = nodes.stream().map(Cluster::parse).distinct().toList();
        all = given;
        working = given.get(0);
        updateHostAndPort(working);
    }

    private static HostAndPort parse(String address) {
        var parts = ADDRESS.matcher(address);
        if (address.contains("@") || address.contains("://")) {
            throw new IllegalArgumentException("the list of nodes has a URL; write host:port, or give the URL in place of the list");
        }
        if (!parts.matches()) {
            throw new IllegalArgumentException("'" + address + "' is not the address of a node; write host:port");
        }
        return new HostAndPort(parts.group(1), Integer.parseInt(parts.group(2)));
    }

    /** Jedis gets this socket when {@code connect} asks for one. */
    <T> T offering(Socket socket, Callable<T> connect) throws Exception {
        OFFERED.set(socket);
        try {
            return connect.call();
        } finally {
            OFFERED.remove();
        }
    }

    @Override
    public Socket createSocket() {
        var offered = OFFERED.get();
        OFFERED.remove();
        if (offered != null) {
            return offered;
        }
        // The application has disconnected a Jedis, and uses it again.
        var socket = new ResumableSocket(this, null, Session.Admission.FREE);
        socket.ready(() -> { });
        return socket;
    }

    /** Returns a link to a node of this cluster, or of the one that has replaced it. */
    Link connect(HostAndPort address, int millis) throws IOException {
        long until = System.nanoTime() + millis * 1_000_000L;
        while (true) {
            var link = dial(address, millisUntil(until));
            boolean isOurs = false;
            try {
                link.greet(millisUntil(until));
                String known = identify(link.cluster());
                isOurs = known.equals(link.cluster());
                if (isOurs) {
                    return link;
                }
                if (!given.contains(address) || !link.replaces(known, millisUntil(until))) {
                    throw new IOException("the node belongs to cluster " + link.cluster() + ", not to " + known);
                }
                replace(known, link.cluster(), address);
            } finally {
                if (!isOurs) {
                    link.close();
                }
            }
        }
    }

    private static int millisUntil(long until) {
        return (int) Math.max(1, (until - System.nanoTime() + 999_999) / 1_000_000);
    }

    private Link dial(HostAndPort address, int millis) throws IOException {
        var limited = Configs.with(config, Map.of("getConnectionTimeoutMillis", millis, "getSocketTimeoutMillis", millis));
        try {
            return new Link(new DefaultJedisSocketFactory(address, limited).createSocket());
        } catch (JedisConnectionException e) {
            Throwable reason = e.getSuppressed().length > 0 ? e.getSuppressed()[0] : e.getCause();
            throw new IOException(reason == null ? e : reason);
        }
    }

    private synchronized String identify(String found) {
        if (id == null) {
            id = found;
        }
        return id;
    }

    private synchronized void replace(String old, String heir, HostAndPort address) {
        if (id.equals(old)) {
            id = heir;
            all = given;
            working = address;
            Abandoned.forget(old);
        }
    }

    /** Null until a node has answered. */
    String id() {
        return id;
    }

    synchronized void learn(String from, String addresses) {
        if (!from.equals(id)) {
            return;
        }
        var learned = Arrays.stream(addresses.split(" ")).filter(ADDRESS.asMatchPredicate()).map(Cluster::parse);
        all = Stream.concat(given.stream(), learned).distinct().toList();
    }

    List<HostAndPort> addresses() {
        return all;
    }

    HostAndPort preferred() {
        return working;
    }

    void prefer(HostAndPort address) {
        working = address;
    }

    HostAndPort after(HostAndPort failed) {
        var addresses = all;
        return addresses.get((addresses.indexOf(failed) + 1) % addresses.size());
    }

    /** Whether the addresses are wrong, if so many attempts in a row have met no sign of a node. */
    boolean isHopeless(int refusals) {
        return id == null && refusals >= given.size();
    }

    /** Whether a connection has failed, and no call has got a reply since. */
    boolean isTroubled() {
        return troubled;
    }

    void setTroubled(boolean now) {
        if (troubled != now) {
            troubled = now;
        }
    }

    /** Now, or earlier if the thread has just waited for its connection. */
    long startOfCall() {
        long now = System.nanoTime();
        return troubled ? now - Math.min(Waits.take(now), patience.toNanos()) : now;
    }

    void settle() {
        settler.start();
    }

    long deadlineNanos() {
        return deadlineNanos;
    }

    int socketTimeoutMillis() {
        return socketTimeoutMillis;
    }

    /** How long a read may take with this timeout of the socket; 0 is no limit. */
    static int readMillis(int socketTimeout) {
        return socketTimeout == Protocol.DEFAULT_TIMEOUT ? DEFAULT_READ_MILLIS : socketTimeout;
    }

    /** How long any call may wait for a connection. */
    Duration patience() {
        return patience;
    }
}
