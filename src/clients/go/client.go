// Package quorate makes go-redis clients that fail over between the nodes of a Quorate cluster, and run each write once.
package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// Version is the version of this package.
const Version = "0.4.0"

// An Option changes how a client fails over.
type Option func(*cluster)

// WithDeadline sets how long a connection looks for a working node before it gives up. The default is 30 seconds.
func WithDeadline(deadline time.Duration) Option {
	return func(c *cluster) { c.deadline = deadline }
}

// NewClient returns a client of the cluster that has these nodes, each given as "host:port". It connects at the first command.
//
// The options may be nil. Their address, retries, and timeouts for dialing, reading and writing are ignored: limit a call with its context.
func NewClient(nodes []string, options *redis.Options, failover ...Option) *redis.Client {
	var opt redis.Options
	if options != nil {
		opt = *options
	}
	c := &cluster{given: slices.Clone(nodes), deadline: 30 * time.Second, dial: opt.Dialer}
	if c.dial == nil {
		c.dial = redis.NewDialer(&redis.Options{TLSConfig: opt.TLSConfig})
	}
	for _, apply := range failover {
		apply(c)
	}
	if len(nodes) > 0 {
		opt.Addr = nodes[0]
	}
	opt.Dialer = func(context.Context, string, string) (net.Conn, error) {
		if err := c.validate(); err != nil {
			return nil, err
		}
		return newConn(c), nil
	}
	// go-redis would repeat a whole pipeline of which a part has run.
	opt.MaxRetries, opt.DialerRetries = -1, 1
	// Unlike -1, these values keep their meaning in redis.NewClient(client.Options()).
	opt.ReadTimeout, opt.WriteTimeout = 2*century, 2*century
	opt.ContextTimeoutEnabled = true
	// A failover may hold all connections of the pool.
	opt.PoolTimeout = min(cmp.Or(opt.PoolTimeout, 6*time.Second), century) + silence + min(c.deadline, century)
	opt.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	client := redis.NewClient(&opt)
	client.AddHook(hook{c, client.Options().PoolSize + max(opt.PipelinePoolSize, redis.DefaultPipelinePoolSize)})
	return client
}

// UnknownOutcomeError means that commands were sent, and may or may not have run.
type UnknownOutcomeError struct {
	// ID is the argument for TXN STATUS, which tells whether the writes were committed.
	ID string
	// Cause is the last failure. There is no Unwrap, since libraries retry whatever wraps a network error.
	Cause error
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("quorate: the outcome is unknown (%v); ask TXN STATUS %s before you repeat a write", e.Cause, e.ID)
}

// Is matches the error of a context that ended the call.
func (e *UnknownOutcomeError) Is(target error) bool {
	return (target == context.Canceled || target == context.DeadlineExceeded) && errors.Is(e.Cause, target)
}
