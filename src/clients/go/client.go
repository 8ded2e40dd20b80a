// Package quorate makes go-redis clients that fail over between the nodes of a Quorate cluster, and run each write once.
package quorate

import (
	"cmp"
	"context"
	"net"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// Version is the version of this package.
const Version = "0.5.0"

// An Option changes how a client fails over.
type Option func(*cluster)

// WithDeadline sets how long a connection looks for a working node before it gives up. The default is 30 seconds.
// It must be below ten minutes.
func WithDeadline(deadline time.Duration) Option {
	return func(c *cluster) { c.deadline = deadline }
}

// NewClient returns a client of the cluster that has these nodes, each given as "host:port". It connects at the first command.
//
// The options may be nil. Their address, MaxRetries, DialTimeout and WriteTimeout are ignored. ReadTimeout limits only the calls that
// just read: limit a write with its context.
func NewClient(nodes []string, options *redis.Options, failover ...Option) *redis.Client {
	var opt redis.Options
	if options != nil {
		opt = *options
	}
	c := &cluster{given: slices.Clone(nodes), deadline: 30 * time.Second, patience: dialingTime(&opt), dial: opt.Dialer}
	if c.dial == nil {
		c.dial = redis.NewDialer(&redis.Options{TLSConfig: opt.TLSConfig})
	}
	for _, apply := range failover {
		apply(c)
	}
	if len(nodes) > 0 {
		opt.Addr = nodes[0]
	}
	opt.Dialer = func(ctx context.Context, _, _ string) (net.Conn, error) {
		if ctx.Value(keeperKey{}) != nil {
			return &keeper{cluster: c}, nil
		}
		if err := c.validate(); err != nil {
			return nil, err
		}
		return newConn(c), nil
	}
	// go-redis would repeat a whole pipeline of which a part has run.
	opt.MaxRetries, opt.DialerRetries = -1, 1
	// Unlike -1, these values keep their meaning in redis.NewClient(client.Options()).
	opt.ReadTimeout, opt.WriteTimeout = cmp.Or(opt.ReadTimeout, defaultReadTimeout), 2*century
	if opt.ReadTimeout < 0 {
		opt.ReadTimeout = 2 * century
	}
	opt.ContextTimeoutEnabled = true
	// A failover may hold all connections of the pool.
	opt.PoolTimeout = min(cmp.Or(opt.PoolTimeout, 6*time.Second), century) + silence + min(c.deadline, century)
	opt.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	client := redis.NewClient(&opt)
	addKeeper(client)
	client.AddHook(hook{c, client.Options().PoolSize + max(opt.PipelinePoolSize, redis.DefaultPipelinePoolSize), opt.ReadTimeout})
	return client
}

// dialingTime returns how long go-redis alone would keep dialing an address that refuses connections.
func dialingTime(opt *redis.Options) (total time.Duration) {
	for attempt := range min(cmp.Or(max(opt.DialerRetries, 0), 5), 10_000) - 1 {
		if opt.DialerRetryBackoff != nil {
			total += max(opt.DialerRetryBackoff(attempt), 0)
		} else {
			total += cmp.Or(max(opt.DialerRetryTimeout, 0), 100*time.Millisecond)
		}
		total = min(total, century)
	}
	return total
}
