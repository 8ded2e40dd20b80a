package quorate.jedis;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;
import redis.clients.jedis.util.IOUtils;

/** Messages to one node, and frames from it. */
final class Link {
    static final int SILENCE_MILLIS = 3000;
    static final int POLL_MILLIS = 250;
    static final int PAUSE_MILLIS = 100;
    static final int PIECE = 512 << 10;
    // This much fits into an empty socket buffer, so writing it does not block.
    private static final int SMALL_MESSAGE = 16 << 10;
    private static final int CHUNK = 64 << 10;
    private static final int LONGEST_LINE = 4096;

    /** The buffers are valid until the next poll. */
    record Frame(String kind, int consumed, boolean more, ByteBuffer state, ByteBuffer data) {
    }

    /** The node has answered with an error. */
    static final class Refusal extends IOException {
        private static final long serialVersionUID = 1L;

        private final boolean isTemporary;

        Refusal(String line) {
            super("the node replied '" + line + "'");
            isTemporary = line.startsWith("-CLUSTERDOWN") || line.startsWith("-LOADING") || line.startsWith("-TRYAGAIN");
        }
    }

    private final Socket socket;
    private final Bytes input = new Bytes();
    private Bytes output = new Bytes();
    private String cluster;
    private int socketTimeout;
    private volatile long movedAt;
    private volatile IOException writeFailure;

    Link(Socket socket) {
        this.socket = socket;
    }

    static ByteBuffer bytes(String text) {
        return ByteBuffer.wrap(text.getBytes(UTF_8));
    }

    static String text(ByteBuffer bytes) {
        return new String(bytes.array(), bytes.position(), bytes.remaining(), UTF_8);
    }

    /** Whether a failure shows a node that hangs or starts, rather than a wrong address. */
    static boolean isWorthWaiting(Throwable failure) {
        return failure instanceof SocketTimeoutException || failure instanceof Refusal refusal && refusal.isTemporary
                || failure.getCause() != null && isWorthWaiting(failure.getCause());
    }

    void greet(int millis) throws IOException {
        cluster = ask("HELLO", "RESUMABLE", millis);
    }

    /** The id that the node has greeted with. */
    String cluster() {
        return cluster;
    }

    /** The node closes the link afterwards. */
    boolean replaces(String id, int millis) throws IOException {
        try {
            return ask("REPLACES", id, millis).equals("OK");
        } catch (Refusal e) {
            return false;
        }
    }

    private String ask(String name, String argument, int millis) throws IOException {
        limitReads(millis);
        add(name, bytes(argument));
        write(output.take(output.size()));
        if (writeFailure != null) {
            throw writeFailure;
        }
        while (lineLength() == 0) {
            input.readFrom(socket.getInputStream());
        }
        return status(input.take(lineLength()));
    }

    private void limitReads(int millis) throws IOException {
        if (millis != socketTimeout) {
            socket.setSoTimeout(millis);
            socketTimeout = millis;
        }
    }

    /** {@code last} names the message with the last piece of {@code sent}. */
    void resume(String session, long number, byte[] state, ByteBuffer sent, String last) {
        add("RESUME", bytes(session), bytes(Long.toString(number)), ByteBuffer.wrap(state));
        add("PART", bytes("")); // makes the node refuse a bare BEGIN
        while (sent.remaining() > PIECE) {
            add("PART", sent.slice(sent.position(), PIECE));
            sent.position(sent.position() + PIECE);
        }
        add(last, sent);
        send();
    }

    void add(String name, ByteBuffer... args) {
        output.add(bytes("*" + (1 + args.length) + "\r\n$" + name.length() + "\r\n" + name + "\r\n"));
        for (var arg : args) {
            output.add(bytes("$" + arg.remaining() + "\r\n"));
            output.add(arg);
            output.add(bytes("\r\n"));
        }
    }

    /** Never blocks: sockets have no timeout for writing, so the caller must stay free to notice silence. */
    void send() {
        movedAt = System.nanoTime();
        var message = output.take(output.size());
        if (message.remaining() <= SMALL_MESSAGE) {
            write(message);
        } else {
            output = new Bytes();
            var writer = new Thread(() -> write(message), "quorate-writer");
            writer.setDaemon(true);
            writer.start();
        }
    }

    private void write(ByteBuffer message) {
        try {
            for (int at = message.position(); at < message.limit(); at += CHUNK) {
                socket.getOutputStream().write(message.array(), at, Math.min(CHUNK, message.limit() - at));
                movedAt = System.nanoTime();
            }
        } catch (IOException e) {
            // An END may still be there to read.
            writeFailure = e;
        }
    }

    /** Returns null if no whole frame is there, and no byte comes for so long. */
    Frame poll(int millis) throws IOException {
        var frame = parse();
        while (frame == null && (millis > 0 || socket.getInputStream().available() > 0)) {
            limitReads(millis > 0 ? millis : POLL_MILLIS);
            try {
                input.readFrom(socket.getInputStream());
            } catch (SocketTimeoutException e) {
                return null;
            }
            movedAt = System.nanoTime();
            frame = parse();
        }
        return frame;
    }

    /** Whether a part of a frame has come within that time. */
    boolean isReceiving(int millis) {
        return input.size() > 0 && System.nanoTime() - movedAt < millis * 1_000_000L;
    }

    boolean isSilent() {
        return System.nanoTime() - movedAt > SILENCE_MILLIS * 1_000_000L;
    }

    void requireProgress() throws IOException {
        if (writeFailure != null) {
            throw writeFailure;
        }
        if (isSilent()) {
            throw new IOException("the node was silent for " + SILENCE_MILLIS + " ms");
        }
    }

    private Frame parse() throws IOException {
        int length = lineLength();
        if (length == 0) {
            return null;
        }
        String line = status(input.view(0, length));
        String[] words = line.split(" ");
        try {
            int state = Integer.parseInt(words[3]);
            int data = Integer.parseInt(words[4]);
            if (input.size() < (long) length + state + data) {
                return null;
            }
            input.take(length);
            return new Frame(words[0], Integer.parseInt(words[1]), words[2].equals("1"), input.take(state), input.take(data));
        } catch (NumberFormatException | IndexOutOfBoundsException e) {
            throw new IOException("the node sent the invalid frame '" + line + "'", e);
        }
    }

    private int lineLength() throws IOException {
        for (int i = 0; i < input.size(); i++) {
            if (input.at(i) == '\n') {
                return i + 1;
            }
            if (i == LONGEST_LINE) {
                throw new IOException("the node sent a line of more than " + LONGEST_LINE + " bytes");
            }
        }
        return 0;
    }

    private static String status(ByteBuffer bytes) throws IOException {
        String line = text(bytes).trim();
        if (!line.startsWith("+")) {
            throw new Refusal(line);
        }
        return line.substring(1);
    }

    void close() {
        IOUtils.closeQuietly(socket);
    }
}
