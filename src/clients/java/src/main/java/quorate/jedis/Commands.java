package quorate.jedis;

/** Walks over the commands that Jedis has written, which are arrays of bulk strings. The last one may be incomplete. */
final class Commands {
    private static final int LONGEST_WORD = 64;

    private final Bytes bytes;
    private long position;
    private String argument;

    Commands(Bytes bytes) {
        this.bytes = bytes;
    }

    /** Whether the bytes are one command, or one transaction. */
    static boolean areAtomic(Bytes bytes) {
        var commands = new Commands(bytes);
        boolean isInMulti = commands.next().equalsIgnoreCase("MULTI");
        while (isInMulti && commands.position < bytes.size()) {
            String name = commands.next();
            isInMulti = !name.equalsIgnoreCase("EXEC") && !name.equalsIgnoreCase("DISCARD");
        }
        return commands.position >= bytes.size();
    }

    long position() {
        return position;
    }

    /** Returns the name of the next command, or "" if that is incomplete or too long. */
    String next() {
        long count = number();
        String name = word();
        argument = count > 1 ? word() : "";
        for (long i = 2; i < count && position < bytes.size(); i++) {
            long length = number();
            position += length + 2;
        }
        return name;
    }

    /** The first argument of the latest command. */
    String argument() {
        return argument;
    }

    private String word() {
        long length = number();
        long start = position;
        position += length + 2;
        return length > LONGEST_WORD || position > bytes.size() ? "" : Link.text(bytes.view((int) start, (int) length));
    }

    private long number() {
        long number = 0;
        for (position++; position < bytes.size() && bytes.at((int) position) != '\r'; position++) {
            number = (number * 10 + bytes.at((int) position) - '0') & Integer.MAX_VALUE;
        }
        position += 2;
        return number;
    }
}
