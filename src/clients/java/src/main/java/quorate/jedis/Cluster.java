package quorate.jedis;

import java.io.IOException;
import java.net.Socket;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.DefaultJedisSocketFactory;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.exceptions.JedisConnectionException;

/** What the connections of a client share. Jedis casts socket factories to this superclass. */
final class Cluster extends DefaultJedisSocketFactory {
    private static final Pattern ADDRESS = Pattern.compile("\\[?([^\\[\\]/@\\s]+)]?:(\\d{1,5})");

    private final List<HostAndPort> given;
    private final JedisClientConfig config;
    private final Duration deadline;
    private final int readTimeout;
    private volatile List<HostAndPort> all;
    private volatile HostAndPort working;
    private volatile String id;

    Cluster(List<String> nodes, JedisClientConfig config, Duration deadline) {
        if (nodes.isEmpty()) {
            throw new IllegalArgumentException("the list of nodes is empty; give at least one host:port");
        }
        this.config = DefaultJedisClientConfig.builder().from(config).timeoutMillis(Link.SILENCE_MILLIS).build();
        this.deadline = deadline;
        readTimeout = config.getSocketTimeoutMillis();
        given = nodes.stream().map(Cluster::parse).distinct().toList();
        all = given;
        working = given.get(0);
        updateHostAndPort(working);
    }

    private static HostAndPort parse(String address) {
        var parts = ADDRESS.matcher(address);
        if (!parts.matches()) {
            throw new IllegalArgumentException("'" + address + "' is not the address of a node; write host:port");
        }
        return new HostAndPort(parts.group(1), Integer.parseInt(parts.group(2)));
    }

    @Override
    public Socket createSocket() {
        return new ResumableSocket(new Session(this, working), readTimeout);
    }

    Link dial(HostAndPort address) throws IOException {
        try {
            return new Link(new DefaultJedisSocketFactory(address, config).createSocket());
        } catch (JedisConnectionException e) {
            Throwable reason = e.getSuppressed().length > 0 ? e.getSuppressed()[0] : e.getCause();
            throw new IOException(reason == null ? e : reason);
        }
    }

    synchronized void verify(String found) throws IOException {
        if (id != null && !id.equals(found)) {
            throw new IOException("the node belongs to cluster " + found + ", not to " + id);
        }
        id = found;
    }

    void learn(String addresses) {
        var learned = Arrays.stream(addresses.split(" ")).filter(ADDRESS.asMatchPredicate()).map(Cluster::parse);
        all = Stream.concat(given.stream(), learned).distinct().toList();
    }

    void prefer(HostAndPort address) {
        working = address;
    }

    HostAndPort after(HostAndPort failed) {
        var addresses = all;
        return addresses.get((addresses.indexOf(failed) + 1) % addresses.size());
    }

    boolean isHopeless(int failures, Duration failing) {
        return failing.compareTo(deadline) >= 0 || id == null && failures >= given.size();
    }
}
