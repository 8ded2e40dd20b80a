package quorate.jedis;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URLDecoder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import redis.clients.jedis.DefaultRedisCredentials;
import redis.clients.jedis.DefaultRedisCredentialsProvider;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.RedisProtocol;

/** A URL with several nodes. Errors quote no part of it, since a password with an unescaped character may end up in any. */
final class Url {
    private static final Pattern WHOLE = Pattern.compile("(?i)redis(s?)://(?:([^/?#]*)@)?([^/?#@]*)(?:/(\\d{0,9}))?(?:\\?([^#@]*))?");
    private static final Pattern NODE = Pattern.compile("(\\[[\\w:.%-]+]|[\\w.-]+)(?::(\\d{1,5}))?");

    private final List<String> nodes = new ArrayList<>();
    private final Map<String, Object> options = new HashMap<>();

    Url(String url) {
        var parts = WHOLE.matcher(url);
        if (!parts.matches()) {
            throw invalid("it has another form");
        }
        if (!parts.group(1).isEmpty()) {
            options.put("isSsl", true);
        }
        if (parts.group(2) != null && !parts.group(2).isEmpty()) {
            logIn(parts.group(2).split(":", 2));
        }
        addNodes(parts.group(3));
        if (parts.group(4) != null && !parts.group(4).isEmpty()) {
            options.put("getDatabase", Integer.parseInt(parts.group(4)));
        }
        if (parts.group(5) != null && !parts.group(5).isEmpty()) {
            for (String parameter : parts.group(5).split("&")) {
                addParameter(parameter);
            }
        }
    }

    List<String> nodes() {
        return nodes;
    }

    /** What the URL says takes precedence. */
    JedisClientConfig over(JedisClientConfig config) {
        return Configs.with(config, options);
    }

    private void logIn(String[] words) {
        if (words.length < 2) {
            throw invalid("a colon must come before the password");
        }
        String user = words[0].isEmpty() ? null : decode(words[0]);
        String password = decode(words[1]);
        if (user != null || !password.isEmpty()) {
            options.put("getUser", user);
            options.put("getPassword", password);
            options.put("getCredentialsProvider", new DefaultRedisCredentialsProvider(new DefaultRedisCredentials(user, password)));
        }
    }

    private void addNodes(String list) {
        for (String node : list.split(",", -1)) {
            var parts = NODE.matcher(node);
            int port = !parts.matches() ? 0 : parts.group(2) == null ? Protocol.DEFAULT_PORT : Integer.parseInt(parts.group(2));
            if (port < 1 || port > 65535) {
                throw invalid("node " + (nodes.size() + 1) + " is no host:port");
            }
            nodes.add(parts.group(1) + ":" + port);
        }
    }

    private void addParameter(String parameter) {
        if (parameter.startsWith("node=")) {
            addNodes(decode(parameter.substring("node=".length())));
        } else if (parameter.equals("protocol=2") || parameter.equals("protocol=3")) {
            options.put("getRedisProtocol", parameter.endsWith("2") ? RedisProtocol.RESP2 : RedisProtocol.RESP3);
        } else {
            throw invalid("its parameters may only be node=host:port, protocol=2 and protocol=3");
        }
    }

    private static String decode(String text) {
        try {
            return URLDecoder.decode(text.replace("+", "%2B"), UTF_8);
        } catch (IllegalArgumentException e) {
            throw invalid("a % lacks its two hex digits"); // without the cause, which quotes the text
        }
    }

    private static IllegalArgumentException invalid(String reason) {
        return new IllegalArgumentException("the URL is invalid: " + reason
                + "; write redis://user:password@host1:7001,host2:7002/0, and percent-encode special characters of the password");
    }
}
