package quorate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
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
	for wrong := 0; life.Err() == nil; {
		err := c.visit(life)
		if wrong++; !c.cluster.seemsWrong(err) {
			wrong = 0
		}
		c.failOver(err, wrong >= len(c.cluster.given))
		select {
		case <-life.Done():
		case <-time.After(pause):
		}
	}
}

// failOver chooses the next address, or gives up.
func (c *conn) failOver(err error, allSeemWrong bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.link, c.open, c.outlook = nil, true, outlook{}
	if c.failedAt.IsZero() {
		c.failedAt = time.Now()
	}
	switch failing := time.Since(c.failedAt); {
	case c.err != nil || c.endIfReplaced(c.cluster.currentID()):
	case err == errReplaced:
		c.address = c.cluster.next("")
	case failing >= c.cluster.deadline || allSeemWrong && failing >= c.cluster.patience:
		c.giveUp(lost(errNoNode, "check the cluster and the addresses; the last failure was at %s: %v", c.address, err))
	default:
		c.address = c.cluster.next(c.address)
	}
}

// endIfReplaced needs the lock. No session carries over to another cluster.
func (c *conn) endIfReplaced(id string) bool {
	if c.clusterID == "" || c.clusterID == id {
		return false
	}
	if err := c.outcome(errReplaced); err != errReplaced {
		c.end(err)
	} else {
		c.end(errEnded) // so a call gets another connection
	}
	return true
}

// visit uses one node until it fails.
func (c *conn) visit(life context.Context) error {
	visit, leave := context.WithCancel(life)
	defer leave()
	link, id, err := c.cluster.connect(visit, c.address, silence)
	if err != nil {
		return err
	}
	if err := c.resume(link, id); err != nil {
		return err
	}
	reader := bufio.NewReaderSize(watchedLink{c, link}, 32<<10)
	for worked := false; ; {
		f, err := readFrame(reader)
		if err != nil {
			return err
		}
		if f.kind == "DONE" && !worked {
			worked = true
			c.cluster.prefer(id, c.address)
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

func (c *conn) resume(link net.Conn, id string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil && !c.endIfReplaced(id) {
		c.link, c.clusterID = link, id
		c.openStep(appendResume(nil, c.session, c.number, c.state, c.pending[:c.sent]))
	}
	return c.err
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
		if f.consumed < len(c.pending) || !c.reading {
			c.ran |= effectsOf(c.pending, f.consumed) // the call may need further steps
		}
		c.number++
		c.sent -= f.consumed
		if c.pending = c.pending[f.consumed:]; len(c.pending) == 0 {
			c.pending = nil
		}
		if len(f.state) > 0 {
			c.state = f.state
		}
		c.open, c.more, c.timedOut, c.failedAt = false, f.more, false, time.Time{}
		c.takeOutlook()
		if f.more {
			c.openStep(nil, nil)
		}
		c.sendQueued()
		c.deliver(f.data)
	case "TAKES":
		c.outlook.takesPart = true
	case "HOLD":
		c.outlook.failedState = f.state
	case "PUSH":
		c.deliver(f.data)
	case "NODES":
		c.cluster.learn(c.clusterID, strings.Fields(string(f.data)))
	case "END":
		c.deliver(f.data)
		c.end(errEnded)
	case "FAIL":
		c.end(c.outcome(lost(errFailed, "%s says: %s", c.address, f.data)))
	}
	return c.err
}

// takeOutlook needs the lock.
func (c *conn) takeOutlook() {
	c.takesPart = c.outlook.takesPart
	if c.behind = c.outlook.failedState != nil && (c.more || c.sent < len(c.pending)); c.behind {
		c.state = c.outlook.failedState
		// As in openStep, a failure is left to the reading side.
		watchedLink{c, c.link}.send(appendMessage(nil, "BEHIND", nil))
	}
	c.outlook = outlook{}
}

// deliver needs the lock.
func (c *conn) deliver(data []byte) {
	if len(c.kept) > 0 {
		data, c.kept = append(c.kept, data...), nil
	}
	if c.behind && len(data) <= maxKept {
		c.kept = data
		return
	}
	if len(c.inbox) > 0 {
		data = append(c.inbox, data...)
	}
	c.inbox = data
	c.readable.raise()
}

// sendQueued needs the lock.
func (c *conn) sendQueued() {
	if n := min(len(c.pending)-c.sent, piece); n > 0 && !c.open && !c.mustWait() {
		c.sent += n
		c.openStep(nil, c.pending[c.sent-n:c.sent])
	}
}

// mustWait needs the lock. It keeps a write from overtaking an abandoned step.
func (c *conn) mustWait() bool {
	steps := abandoned.of(c.clusterID)
	if len(steps) == 0 || effectsOf(c.pending, len(c.pending)) < writing {
		c.heldAt = time.Time{}
		return false
	}
	if c.heldAt.IsZero() {
		c.heldAt = time.Now()
	}
	if !c.held {
		c.held = true
		go c.sendAfter(steps, c.heldAt.Add(c.cluster.deadline))
	}
	return true
}

func (c *conn) sendAfter(steps []*abandonedStep, deadline time.Time) {
	err := c.cluster.await(c.life, steps, deadline)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.held = false; {
	case c.err != nil || c.heldAt.IsZero():
	case err != nil:
		c.giveUp(lost(errNoNode, "the call has waited for an earlier write: %v", err))
	case !c.endIfReplaced(c.cluster.currentID()):
		c.sendQueued()
	}
}

// openStep needs the lock. It leaves a failed write to the reading side, which may still get an END, and then finds the link broken
// or silent.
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
	owner *conn // nil for an abandoned step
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
		if n, err := l.Conn.Read(p); n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) || l.owner == nil || !l.owner.wasIdle() {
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
