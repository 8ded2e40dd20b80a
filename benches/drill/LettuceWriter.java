import com.google.gson.Gson;
import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.api.StatefulRedisConnection;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.logging.LogManager;

/** The part of drill.py by Lettuce, on one connection. It answers like the drivers of tests/clients, but each command is an RPUSH. */
final class LettuceWriter {
    private record Request(String op, String[] args, List<String[]> commands, String source, String[] keys) { }

    private final StatefulRedisConnection<String, String> connection;

    private LettuceWriter(Settings settings) {
        var url = settings.sentinel() ? "redis-sentinel://%s/%d#mymaster" : "redis://%s/%d";
        connection = RedisClient.create(url.formatted(String.join(",", settings.nodes()), settings.db())).connect();
    }

    private List<RedisFuture<Long>> push(List<String[]> commands) {
        return commands.stream().map(words -> connection.async().rpush(words[1], words[2])).toList();
    }

    private <T> T await(RedisFuture<T> reply) {
        return LettuceFutures.awaitOrCancel(reply, connection.getTimeout().toNanos(), TimeUnit.NANOSECONDS);
    }

    private Object run(Request request) {
        return switch (request.op()) {
            case "call" -> connection.sync().rpush(request.args()[1], request.args()[2]);
            case "pipeline" -> push(request.commands()).stream().map(this::await).toList();
            case "multi" -> {
                connection.async().multi();
                push(request.commands());
                var result = await(connection.async().exec());
                if (result.wasDiscarded() || result.size() != request.commands().size()) {
                    throw new IllegalStateException("EXEC has returned " + result);
                }
                yield result.stream().map(reply -> reply instanceof Long ? reply : String.valueOf(reply)).toList();
            }
            case "script" -> connection.sync().<Long>eval(request.source(), ScriptOutputType.INTEGER, request.keys(), request.args());
            default -> throw new IllegalArgumentException(request.op());
        };
    }

    public static void main(String[] args) throws IOException {
        LogManager.getLogManager().reset(); // Lettuce logs each attempt to reconnect
        var writer = new LettuceWriter(Settings.parse(args[0]));
        var json = new Gson();
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (var line = lines.readLine(); line != null; line = lines.readLine()) {
            try {
                System.out.println(json.toJson(Map.of("ok", writer.run(json.fromJson(line, Request.class)))));
            } catch (RuntimeException error) {
                System.out.println(json.toJson(Map.of("error", error.toString())));
            }
        }
        System.exit(0);
    }
}
