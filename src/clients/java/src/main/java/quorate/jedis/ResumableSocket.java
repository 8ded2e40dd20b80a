package quorate.jedis;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.Socket;
import java.net.SocketAddress;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;

/** A session, with the methods of a socket that Jedis calls. */
final class ResumableSocket extends Socket {
    private final Cluster cluster;
    private final Session session;
    private final Session.Admission admission;
    /** Null unless it is put off, and once it is confirmed. */
    private volatile Handshake handshake;
    private volatile boolean isRecording;
    private volatile Runnable markBroken = () -> { };
    private volatile int timeoutMillis;
    private volatile boolean closed;

    ResumableSocket(Cluster cluster, Handshake deferred, Session.Admission admission) {
        this.cluster = cluster;
        this.admission = admission;
        session = new Session(cluster, admission);
        handshake = deferred;
        isRecording = deferred != null;
        timeoutMillis = cluster.socketTimeoutMillis();
    }

    /** Jedis has finished its handshake. Before version 8, it doesn't discard a connection after an unknown outcome by itself. */
    void ready(Runnable markConnectionBroken) {
        markBroken = markConnectionBroken;
        if (isRecording) {
            isRecording = false;
            session.defer(handshake.bytes());
        } else {
            session.ready();
        }
    }

    private int receive(byte[] to, int offset, int length) throws IOException {
        if (isRecording) {
            return handshake.read(to, offset, length);
        }
        long since = cluster.startOfCall();
        try {
            if (handshake != null) {
                confirm(since);
            }
            return session.read(to, offset, length, timeoutMillis, since);
        } catch (UnknownOutcomeException e) {
            markBroken.run();
            throw e;
        }
    }

    private void confirm(long since) throws IOException {
        try {
            handshake.confirm(new Input() {
                @Override
                public int read(byte[] to, int offset, int length) throws IOException {
                    return session.read(to, offset, length, timeoutMillis, since);
                }
            });
        } catch (IOException e) {
            session.giveUp(e.getMessage(), false);
            throw e instanceof Handshake.Failure || e instanceof SocketTimeoutException ? e : new Handshake.Failure(e);
        }
        handshake = null;
        session.ready();
    }

    private abstract static class Input extends InputStream {
        @Override
        public int read() throws IOException {
            return Byte.toUnsignedInt(readNBytes(1)[0]);
        }
    }

    @Override
    public InputStream getInputStream() {
        return new Input() {
            @Override
            public int read(byte[] to, int offset, int length) throws IOException {
                return length == 0 ? 0 : receive(to, offset, length);
            }

            @Override
            public int available() throws IOException {
                return handshake != null ? 0 : session.available(timeoutMillis);
            }
        };
    }

    @Override
    public OutputStream getOutputStream() {
        return new OutputStream() {
            @Override
            public void write(int value) {
                write(new byte[] {(byte) value}, 0, 1);
            }

            @Override
            public void write(byte[] bytes, int offset, int length) {
                if (isRecording) {
                    handshake.write(ByteBuffer.wrap(bytes, offset, length));
                } else {
                    session.write(ByteBuffer.wrap(bytes, offset, length));
                }
            }

            @Override
            public void flush() {
                session.flush();
            }
        };
    }

    @Override
    public int getSoTimeout() {
        return timeoutMillis;
    }

    @Override
    public void setSoTimeout(int millis) {
        timeoutMillis = millis;
    }

    @Override
    public boolean isBound() {
        return true;
    }

    /** True even after the session has ended. Otherwise Jedis would reconnect without the login, the database and WATCH. */
    @Override
    public boolean isConnected() {
        return true;
    }

    @Override
    public SocketAddress getLocalSocketAddress() {
        return null;
    }

    @Override
    public SocketAddress getRemoteSocketAddress() {
        return null;
    }

    @Override
    public boolean isClosed() {
        return closed;
    }

    @Override
    public void close() {
        closed = true;
        session.close();
        admission.leave();
    }
}
