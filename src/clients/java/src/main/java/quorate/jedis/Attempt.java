package quorate.jedis;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.SocketTimeoutException;
import java.util.ArrayDeque;
import java.util.LinkedList;
import java.util.Locale;
import java.util.Queue;
import java.util.Set;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Connection;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.providers.ConnectionProvider;

/** One try of a transaction. To the function's client it is the pool, whose connections are all views of the one that got the BEGIN. */
final class Attempt implements ConnectionProvider {
    /** Why another try may succeed. */
    enum Setback { CONFLICT, OUTAGE }

    private static final Set<String> REFUSED = Set.of("COMMIT", "ROLLBACK", "RESET");
    /** From a node or the proxy, to a plain client. */
    private static final Pattern UNKNOWN = Pattern.compile("UNKNOWN ([0-9a-f]{32}-\\d+) (.*)");

    private final Connection real;
    /** Only such a connection knows whether a request has run when it fails. */
    private final boolean isResumable;
    /** Who gets each reply that is still to be read. */
    private final Queue<View> waiting = new ArrayDeque<>();
    private boolean open = true;
    private boolean running;
    private boolean committing;
    /** Why the connection takes no more commands. */
    private RuntimeException broken;
    private Setback setback;

    Attempt(Connection real, boolean isResumable) {
        this.real = real;
        this.isResumable = isResumable;
    }

    synchronized Setback setback() {
        return setback;
    }

    /** Afterwards the connection has no transaction, or is marked as broken. */
    <T> T run(Supplier<T> work) {
        try {
            begin();
            T result = work.get();
            commit();
            return result;
        } finally {
            rollBack();
        }
    }

    private synchronized void begin() {
        try {
            ask("BEGIN", "PINNED");
        } catch (JedisDataException e) {
            if (!String.valueOf(e.getMessage()).contains("wrong number of arguments")) {
                throw e;
            }
            // A node of 0.4.0, to which the transaction has now failed.
            ask("ROLLBACK");
            ask("BEGIN");
        }
        running = true;
    }

    private synchronized void commit() {
        running = false;
        requireIntact();
        while (!waiting.isEmpty()) {
            readReply();
        }
        // From here on, only the reply to COMMIT allows another try.
        committing = true;
        setback = null;
        try {
            ask("COMMIT");
        } catch (JedisDataException e) {
            open = false;
            throw e;
        }
        open = false;
    }

    private synchronized void rollBack() {
        running = false;
        var cause = setback;
        try {
            if (open && broken == null) {
                ask("ROLLBACK");
                open = false;
            }
        } catch (JedisException e) {
            setback = cause; // closing the connection rolls back, too
        } finally {
            if (open) {
                real.setBroken();
            }
        }
    }

    private void ask(String command, String... args) {
        var view = new View();
        send(view, new CommandArguments(() -> command.getBytes(UTF_8)).addObjects((Object[]) args));
        receive(view);
    }

    private void requireIntact() {
        // Jedis would connect again.
        if (broken == null && (real.isBroken() || !real.isConnected())) {
            lose(new JedisConnectionException("the connection was closed"));
        }
        if (broken != null) {
            throw broken;
        }
    }

    private synchronized void sendForFunction(View view, CommandArguments command) {
        if (!running) {
            throw new IllegalStateException("the transaction has ended: use its client only until the function returns");
        }
        String name = new String(command.getCommand().getRaw(), UTF_8).toUpperCase(Locale.ROOT);
        if (broken == null && REFUSED.contains(name)) {
            broken = new IllegalStateException(name + " is not allowed in runTransaction: return to commit, or throw to roll back");
        }
        send(view, command);
    }

    private void send(View view, CommandArguments command) {
        requireIntact();
        try {
            real.sendCommand(command);
        } catch (RuntimeException e) {
            throw lose(e);
        }
        waiting.add(view);
    }

    private synchronized Object receive(View view) {
        while (view.replies.isEmpty()) {
            if (broken != null) {
                throw broken;
            }
            if (waiting.isEmpty()) {
                throw new IllegalStateException("no command of the transaction waits for a reply");
            }
            readReply();
        }
        Object reply = view.replies.remove();
        if (reply instanceof JedisDataException e) {
            throw e;
        }
        return reply;
    }

    /** Notes what an error means for the try, since the function may hide it. */
    private void readReply() {
        Object reply;
        try {
            reply = real.getOne();
        } catch (JedisDataException e) {
            var unknown = UNKNOWN.matcher(String.valueOf(e.getMessage()));
            if (unknown.matches()) {
                throw lose(new UnknownOutcomeException(unknown.group(1), unknown.group(2)));
            }
            reply = e;
            if (setback == null) {
                setback = switch (String.valueOf(e.getMessage()).split(" ", 2)[0]) {
                    case "CONFLICT" -> Setback.CONFLICT;
                    case "ABORTED", "TRYAGAIN", "CLUSTERDOWN" -> Setback.OUTAGE;
                    default -> null;
                };
            }
        } catch (RuntimeException e) {
            throw lose(e);
        }
        waiting.remove().replies.add(reply);
    }

    /** Returns the error to report. */
    private RuntimeException lose(RuntimeException error) {
        broken = error;
        if (error.getCause() instanceof Handshake.Failure) {
            return error; // as if the pool had failed to connect
        }
        if (committing && !isResumable && error instanceof JedisConnectionException) {
            broken = new UnknownOutcomeException("", error.getMessage());
        }
        if (!committing && (error instanceof JedisConnectionException || error instanceof UnknownOutcomeException)) {
            String reason = error instanceof UnknownOutcomeException ? "no node has answered" : error.getMessage();
            broken = new JedisConnectionException("the transaction has lost its connection, and nothing was committed: " + reason);
            setback = !isResumable && error.getCause() instanceof SocketTimeoutException ? null : Setback.OUTAGE;
        }
        return broken;
    }

    @Override
    public Connection getConnection() {
        return new View();
    }

    @Override
    public Connection getConnection(CommandArguments command) {
        return new View();
    }

    @Override
    public void close() {
        // The connection belongs to the caller of `run`.
    }

    /**
     * Has no socket and no client-side cache, whose hits the transaction would not see. It gets only the replies to its own commands,
     * so a command may be sent while a pipeline is open.
     */
    private final class View extends Connection {
        private final Queue<Object> replies = new LinkedList<>(); // a reply may be null

        View() {
            super(() -> {
                throw new IllegalStateException("a transaction can't open another connection");
            });
            protocol = real.getRedisProtocol();
        }

        @Override
        public void sendCommand(CommandArguments command) {
            sendForFunction(this, command);
        }

        @Override
        protected Object readProtocolWithCheckingBroken() {
            return receive(this);
        }

        @Override
        protected void flush() {
            // Reading a reply does this.
        }

        @Override
        public void setTimeoutInfinite() {
            // Timeouts don't apply to commands.
        }

        @Override
        public void rollbackTimeout() {
            // See above.
        }
    }
}
