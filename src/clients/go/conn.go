package quorate

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// conn is a resumable connection. This file has the side that go-redis calls, and steps.go the side of the nodes.
type conn struct {
	cluster  *cluster
	session  string
	life     context.Context
	stop     context.CancelFunc
	readable signal // Read has something new to look at
	drained  signal // the inbox may take more

	mu        sync.Mutex
	clusterID string // empty until the session has reached a node
	number    uint64
	state     []byte
	pending   []byte // the protocol's `sent`, followed by its `queued`
	sent      int
	open      bool // also while connecting
	more      bool // the last DONE has asked for another step
	takesPart bool // the open step leaves writes of `sent` behind
	outlook   outlook
	behind    bool   // the next step refuses writes, because of a failure
	kept      []byte // replies that wait until that is over
	openedAt  time.Time
	link      net.Conn
	address   string
	failedAt  time.Time // the first failure after the last DONE
	heldAt    time.Time // since when a write waits for abandoned steps
	held      bool      // sendAfter is running
	inbox     []byte
	err       error // why the connection has ended

	dialedAt     time.Time
	used         bool // a call has got a reply
	call         *call
	callDeadline time.Time     // of a call without a tagged context
	waited       time.Duration // how long the call took to get this connection
	reading      bool          // the call has written all its commands
	answered     bool          // it has got a reply
	ran          effects       // of its earlier steps
	timedOut     bool
	readDeadline time.Time
	untimed      time.Time // a read deadline that has turned out not to apply
}

// outlook is what TAKES and HOLD have said, until the next DONE.
type outlook struct {
	takesPart   bool
	failedState []byte
}

type signal chan struct{}

func (s signal) raise() {
	select {
	case s <- struct{}{}:
	default:
	}
}

func newConn(cluster *cluster) *conn {
	var session [16]byte
	rand.Read(session[:]) // never fails
	life, stop := context.WithCancel(context.Background())
	c := &conn{
		cluster: cluster, session: hex.EncodeToString(session[:]), life: life, stop: stop,
		readable: make(signal, 1), drained: make(signal, 1),
		number: 1, open: true, address: cluster.next(""), dialedAt: time.Now(), call: untagged,
	}
	go c.run(life)
	return c
}

// SetWriteDeadline is how go-redis begins a call.
func (c *conn) SetWriteDeadline(deadline time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil && (c.used || time.Since(c.dialedAt) > pause) { // MinIdleConns dials long before the first call
		return unsentError{c.err}
	}
	c.call, c.callDeadline, c.waited = untagged, deadline, 0
	c.reading, c.answered, c.ran, c.untimed = false, false, 0, time.Time{}
	if tagged, ok := c.cluster.calls.Load(deadline.Location()); ok {
		if c.call, c.callDeadline = tagged.(*call), (time.Time{}); c.call.timed {
			c.waited = time.Since(c.call.began)
		}
	}
	return c.call.ctx.Err()
}

// SetReadDeadline limits reading while no reply is due, and for calls that only read.
func (c *conn) SetReadDeadline(deadline time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readDeadline = deadline
	c.readable.raise()
	return nil
}

// SetDeadline concerns only reading, since Write does not wait.
func (c *conn) SetDeadline(deadline time.Time) error { return c.SetReadDeadline(deadline) }

// Write leaves errors to Read, which first delivers the replies that have arrived.
func (c *conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.pending = append(c.pending, p...)
		c.sendQueued()
	}
	return len(p), nil
}

func (c *conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.reading = true; len(c.inbox) == 0; {
		switch {
		case c.err == errEnded && c.used && !c.answered:
			return 0, unsentError{c.err}
		case c.err != nil:
			return 0, c.err
		case c.owesReply():
			if err := c.awaitReply(); err != nil {
				return 0, err
			}
		case c.wait(context.Background(), c.readDeadline) != nil:
			return 0, os.ErrDeadlineExceeded
		}
	}
	n := copy(p, c.inbox)
	if c.inbox = c.inbox[n:]; len(c.inbox) == 0 {
		c.inbox = nil
		c.drained.raise()
	}
	c.used, c.answered = true, true
	return n, nil
}

// owesReply needs the lock. Between steps, `sent` may keep an open MULTI whose commands have their replies.
func (c *conn) owesReply() bool {
	return c.sent < len(c.pending) || c.open && (c.sent > 0 || c.more)
}

// awaitReply needs the lock. It returns only the timeout of a read, which leaves it to go-redis to close the connection.
func (c *conn) awaitReply() error {
	deadline, isTimeout := c.callDeadline, false
	if limit := c.readDeadline; !limit.IsZero() && limit != c.untimed && limit.Location() != c.call.tag {
		if limit = limit.Add(-c.waited); deadline.IsZero() || limit.Before(deadline) {
			deadline, isTimeout = limit, true
		}
	}
	readDeadline := c.readDeadline
	err := c.wait(c.call.ctx, deadline)
	if err == nil || c.err != nil || len(c.inbox) > 0 || !c.owesReply() {
		return nil
	}
	has := c.ran | effectsOf(c.pending, len(c.pending))
	switch {
	case !isTimeout || c.call.ctx.Err() != nil:
		c.timedOut = err == context.DeadlineExceeded && has < blocking
		c.giveUp(err)
	case has == reading || has == handshake && c.call.timed:
		c.timedOut = true
		return timeoutError(nodeAddr(c.address))
	default:
		c.untimed = readDeadline
	}
	return nil
}

// wait releases the lock until something happens.
func (c *conn) wait(ctx context.Context, deadline time.Time) error {
	c.mu.Unlock()
	defer c.mu.Lock()
	var expired <-chan time.Time
	if !deadline.IsZero() && time.Until(deadline) < century {
		expired = time.After(time.Until(deadline))
	}
	select {
	case <-c.readable:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-expired:
		return context.DeadlineExceeded
	}
}

func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil && !c.open && len(c.pending) == 0 {
		// Otherwise the cluster keeps the last replies for a retry.
		c.openStep(nil, []byte("*1\r\n$4\r\nQUIT\r\n"))
	}
	if c.timedOut {
		c.cluster.avoid(c.address)
	}
	c.giveUp(net.ErrClosed)
	return nil
}

// giveUp needs the lock.
func (c *conn) giveUp(cause error) {
	if c.err != nil {
		return
	}
	if c.open && effectsOf(c.pending, c.sent) >= writing {
		message, last := appendResume(nil, c.session, c.number, c.state, c.pending[:c.sent])
		c.cluster.abandon(c.clusterID, c.stepID(), c.address, appendMessage(message, "ABANDON", last))
	}
	c.end(c.outcome(cause))
}

// outcome needs the lock. go-redis puts the error on all commands of a pipeline, so it is no ordinary one if an earlier step has written.
// And an ID has to stand for all writes.
func (c *conn) outcome(cause error) error {
	if c.ran >= writing && c.owesReply() || c.open && effectsOf(c.pending, c.sent) >= writing {
		if c.ran >= writing || c.takesPart || c.sent < len(c.pending) && !isAtomic(c.pending) {
			return &UnknownOutcomeError{Cause: cause}
		}
		return &UnknownOutcomeError{ID: c.stepID(), Cause: cause}
	}
	return cause
}

func (c *conn) stepID() string { return fmt.Sprintf("%s-%d", c.session, c.number) }

// end needs the lock.
func (c *conn) end(err error) {
	if c.err == nil {
		c.err, c.behind = err, false
		c.deliver(nil)
		c.stop()
		c.readable.raise()
	}
}

func (c *conn) LocalAddr() net.Addr { return &net.TCPAddr{} }

func (c *conn) RemoteAddr() net.Addr {
	c.mu.Lock()
	defer c.mu.Unlock()
	return nodeAddr(c.address)
}

type nodeAddr string

func (a nodeAddr) Network() string { return "tcp" }
func (a nodeAddr) String() string  { return string(a) }
