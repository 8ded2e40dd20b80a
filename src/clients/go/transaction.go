package quorate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	defaultTries = 100
	// The server gives turns to a connection that loses repeatedly.
	conflictsWithoutPause = 10
	conflictPause         = 20 * time.Millisecond
	pauseStep, longPause  = 10 * time.Millisecond, 200 * time.Millisecond
)

// unknownReply comes from a node or the proxy, to a plain client.
var unknownReply = regexp.MustCompile(`^UNKNOWN ([0-9a-f]{32}-\d+) (.*)`)

// ErrTransactionEnded is the error of a command that is given to a Tx after its function has returned.
var ErrTransactionEnded = errors.New("quorate: the transaction has ended; use its Tx only until the function returns")

// Tx has the commands of one transaction. Each is answered at once, and sees the writes before it.
type Tx interface {
	redis.Cmdable
	Do(ctx context.Context, args ...any) *redis.Cmd
	Process(ctx context.Context, cmd redis.Cmder) error
}

// A TransactionOption changes how RunTransaction retries.
type TransactionOption func(*tries)

// WithTries sets after how many tries RunTransaction returns the last error. The default is 100.
func WithTries(limit int) TransactionOption {
	return func(t *tries) { t.limit = limit }
}

// RunTransaction calls work between BEGIN and COMMIT, and returns its result. The client comes from NewClient, or is a plain one.
//
// An error, a panic or the end of ctx rolls the transaction back. After a conflict, a failover or a connection that was lost before
// COMMIT, work is called again. After an *UnknownOutcomeError, the transaction may have been committed.
func RunTransaction[T any](
	ctx context.Context, client *redis.Client, work func(tx Tx) (T, error), options ...TransactionOption,
) (T, error) {
	var result, none T
	t := tries{limit: defaultTries}
	for _, apply := range options {
		apply(&t)
	}
	if t.limit < 1 {
		return none, fmt.Errorf("quorate: the number of tries is %d; give WithTries at least 1", t.limit)
	}
	client = withoutRetries(client)
	for again := true; ; {
		// Without keys, Watch only lends a connection. That is never replaced, and has no client-side cache.
		err := client.Watch(ctx, func(tx *redis.Tx) (err error) {
			p := &pin{tx: tx}
			defer p.release(ctx)
			for {
				if err = p.try(ctx, func() (err error) { result, err = work(tx); return err }); err == nil {
					return nil
				}
				if again, err = t.wait(ctx, p.setback, err); !again || p.open || p.broken != nil {
					return err
				}
			}
		})
		if err == nil {
			return result, nil
		}
		if !again {
			return none, err
		}
	}
}

// withoutRetries returns a client of the same pool that sends each command once. go-redis would repeat COMMIT or a whole pipeline after
// some replies, such as TRYAGAIN.
func withoutRetries(client *redis.Client) *redis.Client {
	options := client.Options()
	if options.MaxRetries <= 0 {
		return client
	}
	own := client.WithTimeout(options.ReadTimeout) // has a copy of the options
	own.Options().MaxRetries, own.Options().WriteTimeout = 0, options.WriteTimeout
	return own
}

// A setback is why another try may succeed.
type setback int

const (
	noSetback setback = iota
	conflict
	outage
)

type tries struct{ limit, made int }

// wait tells whether to try again after err, and pauses if so.
func (t *tries) wait(ctx context.Context, cause setback, err error) (bool, error) {
	if t.made++; cause == noSetback || t.made >= t.limit {
		return false, err
	}
	var pause time.Duration
	if cause == outage {
		pause = rand.N(min(time.Duration(t.made)*pauseStep, longPause))
	} else if t.made > conflictsWithoutPause {
		pause = rand.N(conflictPause)
	}
	select {
	case <-ctx.Done():
		return false, fmt.Errorf("%w; the last try failed with: %w", ctx.Err(), err)
	case <-time.After(pause):
		return true, err
	}
}

// pin runs tries on one connection. It is the innermost hook of that, so it sees each command of the function, and each error.
type pin struct {
	tx      *redis.Tx
	process redis.ProcessHook // without any hook
	open    bool              // the server may have a transaction

	mu      sync.Mutex // held during each command of the function. While that doesn't run, commands leave the fields below alone.
	running bool
	broken  error // why the connection takes no more commands
	setback setback
}

// ownKey marks the context of the pin's own commands.
type ownKey struct{}

func (p *pin) try(ctx context.Context, work func() error) error {
	p.setback = noSetback
	own := context.WithValue(ctx, ownKey{}, p)
	err := p.begin(own)
	if p.process == nil {
		p.tx.AddHook(p) // only now, since the commands of a login pass the hooks, too
	}
	p.open = err == nil || isReply(err)
	defer p.rollBack(ctx)
	if op, ok := errors.AsType[*net.OpError](err); errors.Is(err, errNoNode) || ok && op.Op == "dial" {
		return err // another connection would only wait as long again
	}
	if err != nil {
		return p.observe(err)
	}
	if err := p.run(work); err != nil {
		return err
	}
	if p.broken != nil {
		return p.broken
	}
	// From here on, only the reply to COMMIT allows another try.
	p.setback = noSetback
	if err := ctx.Err(); err != nil {
		return err
	}
	if err = p.tx.Do(own, "COMMIT").Err(); err != nil && !isReply(err) {
		return commitFailure(err)
	}
	p.open = false
	return p.observe(err)
}

func (p *pin) begin(own context.Context) error {
	err := p.tx.Do(own, "BEGIN", "PINNED").Err()
	// A node of 0.4.0, to which the transaction has now failed.
	if isReply(err) && strings.Contains(err.Error(), "wrong number of arguments") {
		if err = p.tx.Do(own, "ROLLBACK").Err(); err == nil {
			err = p.tx.Do(own, "BEGIN").Err()
		}
	}
	return err
}

// commitFailure returns the error for a COMMIT without a definite reply. Only a resumable connection knows whether it has run.
func commitFailure(err error) error {
	if _, ok := errors.AsType[*UnknownOutcomeError](err); ok || hasEnded(err) || errors.Is(err, errReplaced) {
		return err
	}
	if reply := unknownReply.FindStringSubmatch(err.Error()); reply != nil {
		return &UnknownOutcomeError{ID: reply[1], Cause: errors.New(reply[2])}
	}
	return &UnknownOutcomeError{Cause: err}
}

// hasEnded tells whether a resumable connection has ended, and its request has not run.
func hasEnded(err error) bool {
	_, unsent := errors.AsType[unsentError](err)
	return unsent || errors.Is(err, errEnded) || errors.Is(err, errNoNode) || errors.Is(err, errFailed)
}

// isBroken tells whether a plain connection was closed, or the proxy has given it up. A timeout doesn't count.
func isBroken(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && !op.Timeout() || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || unknownReply.MatchString(err.Error())
}

func (p *pin) run(work func() error) error {
	set := func(running bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.running = running
	}
	set(true)
	defer set(false)
	return work()
}

// rollBack outlasts ctx, and passes no hook that could refuse it. If it fails, the pin stays open.
func (p *pin) rollBack(ctx context.Context) {
	if p.open {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), silence)
		defer cancel()
		p.open = p.process(ctx, redis.NewStatusCmd(ctx, "ROLLBACK")) != nil
	}
}

// release keeps a connection with an open transaction out of the pool. go-redis has no call for that, but closes a connection whose
// UNWATCH fails. So the hook pretends that a WATCH has succeeded, and then refuses the UNWATCH.
func (p *pin) release(ctx context.Context) {
	if p.open {
		p.tx.Watch(context.WithValue(context.WithoutCancel(ctx), ownKey{}, p))
	}
}

// isReply tells whether err is a reply after which the state of the transaction is known.
func isReply(err error) bool {
	_, ok := errors.AsType[redis.Error](err)
	return ok && !unknownReply.MatchString(err.Error())
}

// observe notes what an error means for the try, since the function may hide it. It returns the error to report.
func (p *pin) observe(err error) error {
	if err == nil {
		return nil
	}
	if reply, ok := errors.AsType[redis.Error](err); ok && isReply(err) {
		switch code, _, _ := strings.Cut(reply.Error(), " "); code {
		case "CONFLICT":
			p.setback = max(p.setback, conflict)
		case "ABORTED", "TRYAGAIN", "CLUSTERDOWN":
			p.setback = outage
		}
		return err
	}
	lost := hasEnded(err) || isBroken(err)
	if unknown, ok := errors.AsType[*UnknownOutcomeError](err); ok {
		err = unknown.Cause
		lost = !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded)
	}
	if lost {
		p.setback = outage
	}
	p.broken = fmt.Errorf("quorate: the transaction has failed, and nothing was committed: %w", err)
	return p.broken
}

func (p *pin) DialHook(next redis.DialHook) redis.DialHook { return next }

func (p *pin) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	if p.process == nil {
		p.process = next
	}
	return func(ctx context.Context, cmd redis.Cmder) error {
		switch {
		case ctx.Value(ownKey{}) != p:
			return p.guard(func() error { return next(ctx, cmd) }, cmd)
		case cmd.Name() == "watch": // see release
			return nil
		}
		return next(ctx, cmd)
	}
}

func (p *pin) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		return p.guard(func() error { return next(ctx, cmds) }, cmds...)
	}
}

// guard sends the function's commands, if they would run inside the transaction.
func (p *pin) guard(send func() error, cmds ...redis.Cmder) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.running {
		return fail(cmds, ErrTransactionEnded)
	}
	for _, cmd := range cmds {
		if name := cmd.Name(); p.broken == nil && (name == "commit" || name == "rollback" || name == "reset") {
			const advice = "return nil to commit, or an error to roll back"
			p.broken = fmt.Errorf("quorate: %s is not allowed in RunTransaction; %s", strings.ToUpper(name), advice)
		}
	}
	if p.broken != nil {
		return fail(cmds, p.broken)
	}
	err := p.observe(send())
	for _, cmd := range cmds { // a pipeline returns only its first error
		if _, ok := errors.AsType[redis.Error](cmd.Err()); ok {
			_ = p.observe(cmd.Err())
		}
	}
	if p.broken != nil {
		return fail(cmds, p.broken)
	}
	return err
}

func fail(cmds []redis.Cmder, err error) error {
	for _, cmd := range cmds {
		cmd.SetErr(err)
	}
	return err
}
