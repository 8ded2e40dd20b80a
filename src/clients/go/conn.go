package quorate

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// errEnded replaces io.EOF, after which a copy of the client with retries would repeat commands that had their replies.
var errEnded = errors.New("quorate: the node closed the connection; commands without a reply have not run")

// errNoNode means that a connection has given up its failover.
var errNoNode = errors.New("quorate: no node works")

// conn is a resumable connection. This file has the side that go-redis calls, and steps.go the side of the nodes.
type conn struct {
	cluster  *cluster
	session  string
	stop     context.CancelFunc
	readable signal // Read has something new to look at
	drained  signal // the inbox may take more

	mu       sync.Mutex
	number   uint64
	state    []byte
	pending  []byte // the protocol's `sent`, followed by its `queued`
	sent     int
	open     bool // also while connecting
	openedAt time.Time
	link     net.Conn
	address  string
	failedAt time.Time // the first failure after the last DONE
	inbox    []byte
	err      error // why the connection has ended

	used         bool // a call has got a reply
	answered     bool // the current call has
	call         context.Context
	callDeadline time.Time // of a call without a tagged context
	readDeadline time.Time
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
		cluster: cluster, session: hex.EncodeToString(session[:]), stop: stop, readable: make(signal, 1), drained: make(signal, 1),
		number: 1, open: true, address: cluster.next(""), call: context.Background(),
	}
	go c.run(life)
	return c
}

// SetWriteDeadline is how go-redis begins a call.
func (c *conn) SetWriteDeadline(deadline time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil && c.used {
		return unsentError{c.err}
	}
	c.call, c.callDeadline, c.answered = context.Background(), deadline, false
	if ctx, tagged := c.cluster.calls.Load(deadline.Location()); tagged {
		c.call, c.callDeadline = ctx.(context.Context), time.Time{}
	}
	return c.call.Err()
}

// SetReadDeadline limits reading only while no step is open.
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
	for len(c.inbox) == 0 {
		switch {
		case c.err == errEnded && c.used && !c.answered:
			return 0, unsentError{c.err}
		case c.err != nil:
			return 0, c.err
		case len(c.pending) > 0:
			if err := c.wait(c.call, c.callDeadline); err != nil && len(c.pending) > 0 {
				c.giveUp(err)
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
	c.giveUp(net.ErrClosed)
	return nil
}

// giveUp needs the lock.
func (c *conn) giveUp(cause error) {
	if c.sent > 0 {
		cause = &UnknownOutcomeError{ID: fmt.Sprintf("%s-%d", c.session, c.number), Cause: cause}
	}
	c.end(cause)
}

// end needs the lock.
func (c *conn) end(err error) {
	if c.err == nil {
		c.err = err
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
