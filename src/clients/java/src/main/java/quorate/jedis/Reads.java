package quorate.jedis;

import java.util.Set;

/** The commands that count as reads. The conformance suite compares them with the flags at the nodes. */
final class Reads {
    static final Set<String> NAMES = Set.of(
            "BITCOUNT", "BITFIELD_RO", "BITPOS", "DBSIZE", "DIGEST", "DUMP", "EVALSHA_RO", "EVAL_RO", "EXEC", "EXISTS", "EXPIRETIME",
            "FCALL_RO", "GEODIST", "GEOHASH", "GEOPOS", "GEORADIUSBYMEMBER_RO", "GEORADIUS_RO", "GEOSEARCH", "GET", "GETBIT", "GETRANGE",
            "HEXISTS", "HEXPIRETIME", "HGET", "HGETALL", "HKEYS", "HLEN", "HMGET", "HPEXPIRETIME", "HPTTL", "HRANDFIELD", "HSCAN",
            "HSTRLEN", "HTTL", "HVALS", "JSON.ARRINDEX", "JSON.ARRLEN", "JSON.GET", "JSON.MGET", "JSON.OBJKEYS", "JSON.OBJLEN",
            "JSON.RESP", "JSON.STRLEN", "JSON.TYPE", "KEYS", "LCS", "LINDEX", "LLEN", "LOCKCHECK", "LOCKINFO", "LOLWUT", "LPOS", "LRANGE",
            "MGET", "MULTI", "PEXPIRETIME", "PFCOUNT", "PING", "PTTL", "RANDOMKEY", "SCAN", "SCARD", "SDIFF", "SDIFFCARD", "SINTER",
            "SINTERCARD", "SISMEMBER", "SMEMBERS", "SMISMEMBER", "SORT_RO", "SRANDMEMBER", "SSCAN", "STANDBYDUMP", "STRLEN", "SUBSTR",
            "SUNION", "SUNIONCARD", "TOUCH", "TTL", "TYPE", "XLEN", "XPENDING", "XQUEUEINFO", "XRANGE", "XREAD", "XREVRANGE", "ZCARD",
            "ZCOUNT", "ZDIFF", "ZINTER", "ZINTERCARD", "ZLEXCOUNT", "ZMSCORE", "ZRANDMEMBER", "ZRANGE", "ZRANGEBYLEX", "ZRANGEBYSCORE",
            "ZRANK", "ZREVRANGE", "ZREVRANGEBYLEX", "ZREVRANGEBYSCORE", "ZREVRANK", "ZSCAN", "ZSCORE", "ZUNION");

    private Reads() {
    }
}
