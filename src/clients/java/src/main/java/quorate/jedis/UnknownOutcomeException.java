package quorate.jedis;

import redis.clients.jedis.exceptions.JedisException;

/** Commands were sent, and may or may not have run. This is no JedisConnectionException, since libraries retry those. */
public final class UnknownOutcomeException extends JedisException {
    private static final long serialVersionUID = 1L;

    private final String id;

    UnknownOutcomeException(String id, String failure) {
        super("the outcome is unknown (" + failure + "); " + (id.isEmpty() ? "look at the keys" : "ask TXN STATUS " + id)
                + " before you repeat a write");
        this.id = id;
    }

    /**
     * The argument for {@code TXN STATUS}, which tells whether the writes were committed. It is empty for a pipeline that takes several
     * commits, of which only the first may have run, and if a plain client has lost its connection during the COMMIT of
     * {@code runTransaction}.
     */
    public String getId() {
        return id;
    }
}
