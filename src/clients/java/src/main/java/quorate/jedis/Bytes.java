package quorate.jedis;

import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;

/** A queue of bytes. */
final class Bytes {
    // Larger than a TLS record, so that a read leaves nothing where available() does not look.
    private static final int READ_SIZE = 17 << 10;
    private static final int KEPT_SIZE = 128 << 10;

    private byte[] array = new byte[0];
    private int start;
    private int size;

    int size() {
        return size;
    }

    byte at(int index) {
        return array[start + index];
    }

    /** The result is valid until bytes are added. */
    ByteBuffer view(int from, int length) {
        return ByteBuffer.wrap(array, start + from, length);
    }

    /** The result is valid until bytes are added. */
    ByteBuffer take(int length) {
        var taken = view(0, length);
        size -= length;
        start = size == 0 ? 0 : start + length;
        if (size == 0 && array.length > KEPT_SIZE) {
            array = new byte[0];
        }
        return taken;
    }

    void add(ByteBuffer bytes) {
        int length = bytes.remaining();
        reserve(length);
        bytes.get(array, start + size, length);
        size += length;
    }

    void readFrom(InputStream in) throws IOException {
        reserve(READ_SIZE);
        int length = in.read(array, start + size, array.length - start - size);
        if (length < 0) {
            throw new EOFException("the connection broke");
        }
        size += length;
    }

    private void reserve(int length) {
        if (array.length - start - size < length) {
            var larger = new byte[Math.max(Math.addExact(size, length), 2 * size + length)];
            System.arraycopy(array, start, larger, 0, size);
            array = larger;
            start = 0;
        }
    }
}
