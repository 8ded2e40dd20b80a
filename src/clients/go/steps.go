package quorate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// A message of this size fits into an empty socket buffer, so writing it does not block.
	smallMessage = 8 << 10
	// With more unread bytes than this, a slow subscriber's messages stay at the node, which limits them.
	fullInbox = 1 << 20
)

// run goes from node to node until the connection ends.
func (c *conn) run(life context.Context) {
	for attempts := 1; life.Err() == nil; attempts++ {
		err := c.visit(life)
		c.mu.Lock()
		c.link, c.open = nil, true
		if c.failedAt.IsZero() {
			c.failedAt = time.Now()
		}
		if time.Since(c.failedAt) >= c.cluster.deadline || attempts >= len(c.cluster.given) && !c.cluster.reached() {
			c.giveUp(fmt.Errorf("%w; check the cluster and the addresses; the last failure was at %s: %v", errNoNode, c.address, err))
		}
		c.address = c.cluster.next(c.address)
		c.mu.Unlock()
		select {
		case <-life.Done():
		case <-time.After(pause):
		}
	}
}

// visit uses one node until it fails.
func (c *conn) visit(life context.Context) error {
	visit, leave := context.WithCancel(life)
	defer leave()
	deadline := time.Now().Add(silence)
	dialing, cancel := context.WithDeadline(visit, deadline)
	defer cancel()
	link, err := c.cluster.dial(dialing, "tcp", c.address)
	if err != nil {
		return err
	}
	context.AfterFunc(visit, func() { link.Close() })
	if err := c.cluster.greet(link, deadline); err != nil {
		return err
	}
	c.resume(link)
	reader := bufio.NewReaderSize(watchedLink{c, link}, 32<<10)
	for worked := false; ; {
		f, err := readFrame(reader)
		if err != nil {
			return err
		}
		if f.kind == "DONE" && !worked {
			worked = true
			c.cluster.prefer(c.address)
		}
		if err := c.apply(f); err != nil {
			return err
		}
		for f.kind == "PUSH" && c.full() {
			select {
			case <-c.drained:
			case <-life.Done():
				return life.Err()
			}
		}
	}
}

func (c *conn) full() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.inbox) > fullInbox
}

func (c *conn) resume(link net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.link = link
	message := appendMessage(nil, "RESUME", []byte(c.session), strconv.AppendUint(nil, c.number, 10), c.state)
	rest := c.pending[:c.sent]
	for ; len(rest) > piece; rest = rest[piece:] {
		message = appendMessage(message, "PART", rest[:piece])
	}
	c.openStep(message, rest)
}

func (c *conn) apply(f frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	switch f.kind {
	case "DONE":
		if !c.open || f.consumed > c.sent {
			return fmt.Errorf("the node ended a step of %d bytes that it was not given", f.consumed)
		}
		c.number++
		c.sent -= f.consumed
		if c.pending = c.pending[f.consumed:]; len(c.pending) == 0 {
			c.pending = nil
		}
		if len(f.state) > 0 {
			c.state = f.state
		}
		c.open, c.failedAt = false, time.Time{}
		if f.more {
			c.openStep(nil, nil)
		}
		c.sendQueued()
		c.deliver(f.data)
	case "PUSH":
		c.deliver(f.data)
	case "NODES":
		c.cluster.learn(strings.Fields(string(f.data)))
	case "END":
		c.deliver(f.data)
		c.end(errEnded)
	case "FAIL":
		c.giveUp(fmt.Errorf("quorate: %s cannot continue the connection: %s", c.address, f.data))
	}
	return c.err
}

// deliver needs the lock.
func (c *conn) deliver(data []byte) {
	if len(c.inbox) > 0 {
		data = append(c.inbox, data...)
	}
	c.inbox = data
	c.readable.raise()
}

// sendQueued needs the lock.
func (c *conn) sendQueued() {
	if n := min(len(c.pending)-c.sent, piece); n > 0 && !c.open {
		c.sent += n
		c.openStep(nil, c.pending[c.sent-n:c.sent])
	}
}

// openStep needs the lock. It leaves a failed write to the reading side, which may still get an END, and then finds the link broken or silent.
func (c *conn) openStep(before, data []byte) {
	message := appendMessage(slices.Grow(before, len(data)+32), "STEP", data)
	link := watchedLink{c, c.link}
	c.open, c.openedAt = true, time.Now()
	if len(message) > smallMessage {
		go link.send(message)
	} else if link.SetDeadline(time.Now().Add(silence)) == nil {
		_, _ = link.Write(message)
	}
}

// watchedLink fails when a step is open and no byte moves. If none is open, it opens one, so that a subscriber misses a node that hangs.
type watchedLink struct {
	owner *conn
	net.Conn
}

func (l watchedLink) extend() error {
	return l.SetDeadline(time.Now().Add(silence))
}

func (l watchedLink) Read(p []byte) (int, error) {
	for {
		if err := l.extend(); err != nil {
			return 0, err
		}
		if n, err := l.Conn.Read(p); n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) || !l.owner.wasIdle() {
			return n, err
		}
	}
}

// wasIdle tells whether the node owed no answer during a silence, and asks for one.
func (c *conn) wasIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.open {
		c.openStep(nil, nil)
	}
	return time.Since(c.openedAt) < silence
}

func (l watchedLink) send(message []byte) {
	for chunk := range slices.Chunk(message, 64<<10) {
		if l.extend() != nil {
			return
		}
		if _, err := l.Write(chunk); err != nil {
			return
		}
	}
}
