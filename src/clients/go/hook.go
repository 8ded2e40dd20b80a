package quorate

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// century stands for no limit.
const century = 100 * 365 * 24 * time.Hour

// taggedContext lets a connection find the context of its call. All that go-redis passes on is the context's deadline, to
// SetWriteDeadline. So each call's deadline has a time zone of its own, whose address is the key in cluster.calls.
type taggedContext struct {
	context.Context
	deadline time.Time
}

func (c taggedContext) Deadline() (time.Time, bool) { return c.deadline, true }

// hook tags contexts, and skips pooled connections that have ended, which go-redis can detect only on real sockets.
type hook struct {
	cluster *cluster
	pooled  int
}

func (h hook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (h hook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		return h.run(ctx, func(ctx context.Context) error { return next(ctx, cmd) }, cmd)
	}
}

func (h hook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		return h.run(ctx, func(ctx context.Context) error { return next(ctx, cmds) }, cmds...)
	}
}

func (h hook) run(ctx context.Context, call func(context.Context) error, cmds ...redis.Cmder) error {
	if ctx.Done() != nil {
		deadline, limited := ctx.Deadline()
		if !limited {
			deadline = time.Now().Add(century)
		}
		tag := time.FixedZone("UTC", 0)
		h.cluster.calls.Store(tag, ctx)
		defer h.cluster.calls.Delete(tag)
		ctx = taggedContext{ctx, deadline.In(tag)}
	}
	for skipped := 0; ; skipped++ {
		// A call under WATCH gets no other connection: its second attempt returns a wrapped error.
		err := call(ctx)
		if _, unsent := err.(unsentError); !unsent || skipped == h.pooled {
			return err
		}
		for _, cmd := range cmds {
			cmd.SetErr(nil)
		}
	}
}

// unsentError means that a used connection has ended before any command of this call ran.
type unsentError struct{ error }
