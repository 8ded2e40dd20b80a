import java.time.Duration;
import java.util.List;
import quorate.jedis.Quorate;
import redis.clients.jedis.exceptions.JedisConnectionException;

/** The forms of URLs, and that no error shows a password. */
final class UrlTest {
    private static void reaches(FakeNode node, String url, String login) {
        node.heard.clear();
        try (var client = Quorate.builder(url).build()) {
            FakeNode.equal(client.get("k"), "k");
        }
        if (node.heard.stream().noneMatch(command -> command.endsWith(login))) {
            throw new AssertionError("wanted " + login + ", got " + node.heard);
        }
    }

    private static void hidesPassword(Throwable error) {
        for (var cause = error; cause != null; cause = cause.getCause()) {
            FakeNode.equal(String.valueOf(cause.getMessage()).contains("secret"), false);
        }
    }

    public static void main(String[] args) throws Exception {
        try (var node = new FakeNode()) {
            var gone = new FakeNode();
            gone.close();
            String dead = gone.address();
            reaches(node, "redis://a%20b:c+%40,:@" + dead + "," + node.address() + "/3", "AUTH a b c+@,:");
            reaches(node, "redis://:secret@" + dead + "?node=" + dead + "&node=" + node.address().replace(":", "%3A"), " secret");
            reaches(node, "redis://" + node.address() + ",[::1]:" + dead.split(":")[1] + "/?protocol=2", "HELLO 2");
            try (var client = Quorate.builder("rediss://:secret@" + dead).build()) {
                hidesPassword(FakeNode.fails(JedisConnectionException.class, () -> client.get("k")));
            }
        }
        for (String url : List.of("http://:secret@h", "redis://:secret@", "redis://:secret@h:1,", "redis://:secret@h:70000",
                "redis://secret@h", "redis://:secret%@h", "redis://u:secret/x@h", "redis://u:1?secret@h",
                "redis://:secret@h/x", "redis://h?password=secret")) {
            hidesPassword(FakeNode.fails(IllegalArgumentException.class, () -> Quorate.builder(url)));
        }
        hidesPassword(FakeNode.fails(IllegalArgumentException.class, () -> Quorate.builder(List.of("redis://:secret@h:1")).build()));
        var endless = FakeNode.fails(IllegalArgumentException.class, () -> Quorate.builder("redis://h:1", Duration.ofMinutes(10)).build());
        FakeNode.equal(endless.getMessage().contains("ten minutes"), true);
    }
}
