package quorate.jedis;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.Socket;
import java.net.SocketAddress;
import java.nio.ByteBuffer;

/** A session, with the methods of a socket that Jedis calls. */
final class ResumableSocket extends Socket {
    private final Session session;
    private volatile int timeoutMillis;
    private volatile boolean closed;

    ResumableSocket(Session session, int timeoutMillis) {
        this.session = session;
        this.timeoutMillis = timeoutMillis;
    }

    @Override
    public InputStream getInputStream() {
        return new InputStream() {
            @Override
            public int read() throws IOException {
                return Byte.toUnsignedInt(readNBytes(1)[0]);
            }

            @Override
            public int read(byte[] to, int offset, int length) throws IOException {
                return length == 0 ? 0 : session.read(to, offset, length, timeoutMillis);
            }

            @Override
            public int available() throws IOException {
                return session.available();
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
                session.write(ByteBuffer.wrap(bytes, offset, length));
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
    }
}
