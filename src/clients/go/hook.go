package quorate

import (
	"context"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// century stands for no limit.
const century = 100 * 365 * 24 * time.Hour

// call is what a connection learns from the hook.
type call struct {
	ctx   context.Context
	tag   *time.Location
	timed bool // ReadTimeout applies
	began time.Time
}

var untagged = &call{ctx: context.Background()}

// taggedContext lets a connection find the context of its call. All that go-redis passes on is the context's deadline, to
// SetWriteDeadline. So each call's deadline has a time zone of its own, whose address is the key in cluster.calls.
type taggedContext struct {
	context.Context
	deadline time.Time
}

func (c taggedContext) Deadline() (time.Time, bool) { return c.deadline, true }

// hook tags contexts, limits a read's wait for the pool, and skips pooled connections that have ended, which go-redis can detect only
// on real sockets. It also gives EXEC its conditions.
type hook struct {
	cluster     *cluster
	pooled      int
	readTimeout time.Duration
}

func (h hook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (h hook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		return h.run(ctx, func(ctx context.Context) error { return next(ctx, cmd) }, cmd)
	}
}

func (h hook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	send := func(ctx context.Context, cmds []redis.Cmder) error {
		return h.run(ctx, func(ctx context.Context) error { return next(ctx, cmds) }, cmds...)
	}
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if slices.ContainsFunc(cmds, isRequirement) {
			return sendWithConditions(ctx, send, cmds)
		}
		return send(ctx, cmds)
	}
}

func (h hook) run(ctx context.Context, send func(context.Context) error, cmds ...redis.Cmder) error {
	var has effects
	for _, cmd := range cmds {
		if has |= effectOf(cmd.Name()); has >= blocking {
			break
		}
	}
	deadline, limited := ctx.Deadline()
	if has == handshake && limited {
		if _, nested := h.cluster.calls.Load(deadline.Location()); nested {
			return send(ctx) // it is part of the call that needs the connection
		}
	}
	timed := has == reading && h.readTimeout < century
	if !timed && ctx.Done() == nil {
		return h.skipEnded(ctx, send, cmds)
	}
	c := &call{ctx: ctx, tag: time.FixedZone("UTC", 0), timed: timed, began: time.Now()}
	h.cluster.calls.Store(c.tag, c)
	defer h.cluster.calls.Delete(c.tag)
	if !limited {
		deadline = c.began.Add(century)
	}
	if timed {
		// Only the pool heeds this. The connection follows the read deadline, which is another one for a copy from WithTimeout.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, h.readTimeout)
		defer cancel()
	}
	err := h.skipEnded(taggedContext{ctx, deadline.In(c.tag)}, send, cmds)
	if err == context.DeadlineExceeded && ctx.Err() != nil && c.ctx.Err() == nil {
		return fail(cmds, timeoutError(nil))
	}
	return err
}

func (h hook) skipEnded(ctx context.Context, send func(context.Context) error, cmds []redis.Cmder) error {
	for skipped := 0; ; skipped++ {
		// A call under WATCH gets no other connection: its second attempt returns a wrapped error.
		err := send(ctx)
		if _, unsent := err.(unsentError); !unsent || skipped == h.pooled {
			return err
		}
		for _, cmd := range cmds {
			cmd.SetErr(nil)
		}
	}
}
