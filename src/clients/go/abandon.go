package quorate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// abandonedStep is a write that its connection has given up, and of which a copy may still be on its way.
type abandonedStep struct {
	clusterID, id string
	owner         *cluster
	message       []byte          // from RESUME to ABANDON
	life          context.Context // ends when the step is settled or forgotten
	stop          context.CancelFunc

	mu       sync.Mutex
	settlers map[*cluster]time.Time // the clients that are trying, and until when
	failure  error
}

// abandoned holds back the writes of all clients in the process. So it never has more steps than there were connections.
var abandoned registry

type registry struct {
	count atomic.Int32 // spares the common path the lock
	mu    sync.Mutex
	steps []*abandonedStep
}

func (r *registry) add(step *abandonedStep) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.steps = append(r.steps, step)
	r.count.Store(int32(len(r.steps)))
}

func (r *registry) remove(step *abandonedStep) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.steps = slices.DeleteFunc(r.steps, func(s *abandonedStep) bool { return s == step })
	r.count.Store(int32(len(r.steps)))
	step.stop()
}

func (r *registry) of(clusterID string) []*abandonedStep {
	if r.count.Load() == 0 {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.steps), func(s *abandonedStep) bool { return s.clusterID != clusterID })
}

// abandon has a step settled in the background, beginning at its own node.
func (c *cluster) abandon(clusterID, id, address string, message []byte) {
	step := &abandonedStep{
		clusterID: clusterID, id: id, owner: c, message: message,
		settlers: map[*cluster]time.Time{c: time.Now().Add(c.deadline)}, failure: errors.New("no answer yet"),
	}
	step.life, step.stop = context.WithTimeout(context.Background(), forgetAfter)
	abandoned.add(step)
	context.AfterFunc(step.life, func() { abandoned.remove(step) })
	go c.settle(step, address, c.size())
}

// await tries to settle the steps through this client's addresses, and waits until they are gone.
func (c *cluster) await(ctx context.Context, steps []*abandonedStep, deadline time.Time) error {
	for _, step := range steps {
		if step.enlist(c, deadline) {
			go c.settle(step, c.next(""), 0)
		}
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for _, step := range steps {
		select {
		case <-step.life.Done():
			abandoned.remove(step)
		case <-ctx.Done():
			step.mu.Lock()
			defer step.mu.Unlock()
			return fmt.Errorf("the abandoned step %s is not settled: %w", step.id, step.failure)
		}
	}
	return nil
}

// linger gives the client's own steps a last chance before the process exits.
func (c *cluster) linger() error {
	own := slices.DeleteFunc(abandoned.of(c.currentID()), func(s *abandonedStep) bool { return s.owner != c })
	return c.await(context.Background(), own, time.Now().Add(silence))
}

// enlist makes a client try until the deadline, and tells whether it has to begin.
func (s *abandonedStep) enlist(c *cluster, deadline time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	until, trying := s.settlers[c]
	if deadline.After(until) {
		s.settlers[c] = deadline
	}
	return !trying
}

// retire notes a failure, and tells whether the client stops trying.
func (s *abandonedStep) retire(c *cluster, failure error, mayStop bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = failure
	if !mayStop || time.Now().Before(s.settlers[c]) {
		return false
	}
	delete(s.settlers, c)
	return true
}

// settle goes from node to node. The first attempts are quick. However short the deadline is, each address gets one.
func (c *cluster) settle(step *abandonedStep, address string, quick int) {
	for attempts := 1; step.life.Err() == nil; attempts++ {
		limit := silence
		if attempts <= quick {
			limit = quickGreeting
		}
		err := c.settleAt(step, address, limit)
		if err == nil {
			abandoned.remove(step)
			return
		}
		if step.retire(c, fmt.Errorf("the last failure was at %s: %w", address, err), attempts >= c.size()) {
			return
		}
		address = c.next(address)
		time.Sleep(pause)
	}
}

func (c *cluster) settleAt(step *abandonedStep, address string, limit time.Duration) error {
	visit, leave := context.WithCancel(step.life)
	defer leave()
	link, id, err := c.connect(visit, address, limit)
	if err != nil || id != step.clusterID { // a cluster that has replaced the step's own can't get it
		return err
	}
	watched := watchedLink{Conn: link}
	go watched.send(step.message)
	for reader := bufio.NewReader(watched); ; {
		if f, err := readFrame(reader); err != nil || f.kind == "END" || f.kind == "FAIL" {
			return err
		}
	}
}
