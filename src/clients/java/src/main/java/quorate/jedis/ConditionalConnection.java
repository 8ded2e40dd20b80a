package quorate.jedis;

import java.util.ArrayDeque;
import java.util.Queue;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.CommandObjects;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.Transaction;
import redis.clients.jedis.UnifiedJedis;

/**
 * Stands between a Transaction of Jedis and its connection, and gives the conditions to its EXEC. It keeps the commands until Jedis wants
 * a reply, so a transaction that is dropped leaves no MULTI on the connection.
 */
final class ConditionalConnection extends Connection {
    private final Connection real;
    private final CommandArguments exec;
    private final Queue<CommandArguments> unsent = new ArrayDeque<>();
    private boolean isClosed;

    private ConditionalConnection(Connection real, CommandArguments exec) {
        super(() -> {
            throw new IllegalStateException("a transaction can't open another connection");
        });
        this.real = real;
        this.exec = exec;
        protocol = real.getRedisProtocol();
    }

    static Transaction multi(UnifiedJedis client, Condition[] conditions) {
        var commands = Internals.commandsOf(client);
        var exec = exec(conditions, commands);
        return Internals.multi(new ConditionalConnection(Internals.providerOf(client).getConnection(), exec), commands);
    }

    /** A Jedis ignores the prefix of keys, and keeps its connection. */
    static Transaction multi(Jedis jedis, Condition[] conditions) {
        return new Transaction(new ConditionalConnection(jedis.getConnection(), exec(conditions, null)), true, false);
    }

    private static CommandArguments exec(Condition[] conditions, CommandObjects commands) {
        var exec = new CommandArguments(Protocol.Command.EXEC);
        for (var condition : conditions) {
            condition.addTo(exec, commands);
        }
        return exec;
    }

    @Override
    public void sendCommand(CommandArguments command) {
        unsent.add(command.getCommand() == Protocol.Command.EXEC ? exec : command);
    }

    @Override
    protected Object readProtocolWithCheckingBroken() {
        while (!unsent.isEmpty()) {
            real.sendCommand(unsent.remove());
        }
        return real.getOne();
    }

    @Override
    protected void flush() {
        // Reading a reply does this.
    }

    @Override
    public void close() {
        if (!isClosed) {
            isClosed = true;
            real.close();
        }
    }
}
