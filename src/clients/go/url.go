package quorate

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// ParseURL returns the arguments for NewClient. It is redis.ParseURL for a URL with several nodes, in either or both of these forms:
//
//	redis://user:password@h1:7001,h2:7002,[::1]:7003/3
//	redis://user:password@h1:7001/3?node=h2:7002&node=h3:7003
//
// With rediss://, each node's certificate must be valid for its own host. Errors never show the password.
func ParseURL(redisURL string) (nodes []string, options *redis.Options, err error) {
	scheme, rest, found := strings.Cut(redisURL, "://")
	if scheme = strings.ToLower(scheme); !found || scheme != "redis" && scheme != "rediss" {
		return nil, nil, errors.New("quorate: the URL must begin with redis:// or rediss://")
	}
	end := strings.IndexAny(rest+"/", "/?#")
	hosts := strings.LastIndex(rest[:end], "@") + 1
	// The errors of net/url quote the URL.
	malformed := errors.New("quorate: the URL is malformed; percent-encode special characters in the user and the password")
	u, err := url.Parse(scheme + "://" + rest[:hosts] + "host" + rest[end:])
	if err != nil || u.Fragment != "" {
		return nil, nil, malformed
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, nil, malformed
	}
	nodes = append(strings.Split(strings.ReplaceAll(rest[hosts:end], "%25", "%"), ","), query["node"]...)
	query.Del("node")
	u.RawQuery = query.Encode()
	if options, err = redis.ParseURL(u.String()); err != nil && strings.Contains(rest[end:], "@") {
		return nil, nil, malformed // what go-redis quotes may be the end of the password
	} else if err != nil {
		return nil, nil, err
	}
	for i := range nodes {
		if nodes[i], found = addressOf(nodes[i]); !found {
			return nil, nil, fmt.Errorf(`quorate: node %d of the URL is not "host:port"; put an IPv6 host in brackets`, i+1)
		}
	}
	options.Addr = nodes[0]
	if options.TLSConfig != nil {
		options.TLSConfig.ServerName = ""
	}
	return nodes, options, nil
}

// addressOf adds the default port of go-redis.
func addressOf(node string) (address string, valid bool) {
	if !strings.Contains(node, ":") || strings.HasSuffix(node, "]") {
		node += ":"
	}
	host, port, err := net.SplitHostPort(node)
	if err != nil || host == "" || strings.ContainsAny(host, " ,/@") {
		return "", false
	}
	port = cmp.Or(port, "6379")
	number, err := strconv.ParseUint(port, 10, 16)
	return net.JoinHostPort(host, port), err == nil && number > 0
}
