package quorate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// cluster is what the connections of a client share.
type cluster struct {
	given    []string
	deadline time.Duration
	patience time.Duration // for addresses that seem to be wrong
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	calls    sync.Map // see taggedContext

	mu      sync.Mutex
	id      string
	reached bool // a node has answered, if only that it is starting
	learned []string
	working string
}

func (c *cluster) validate() error {
	if len(c.given) == 0 {
		return errors.New(`quorate: the list of nodes is empty; give NewClient at least one "host:port"`)
	}
	if c.deadline >= 10*time.Minute {
		return fmt.Errorf("quorate: the deadline is %v; give WithDeadline one below 10m, after which the cluster may have forgotten a write", c.deadline)
	}
	for _, address := range c.given {
		if _, _, err := net.SplitHostPort(address); err != nil {
			return fmt.Errorf(`quorate: %v; give NewClient each node as "host:port"`, err)
		}
	}
	return nil
}

// all needs the lock.
func (c *cluster) all() []string {
	var all []string
	for _, address := range slices.Concat(c.given, c.learned) {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	return all
}

// after needs the lock.
func (c *cluster) after(address string) string {
	all := c.all()
	return all[(slices.Index(all, address)+1)%len(all)]
}

func (c *cluster) size() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.all())
}

// next returns the address to try after one that failed, or the first one to try after "".
func (c *cluster) next(failed string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if failed == "" && c.working != "" {
		return c.working
	}
	return c.after(failed)
}

func (c *cluster) learn(id string, addresses []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if id == c.id {
		c.learned = addresses
	}
}

func (c *cluster) prefer(id, address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if id == c.id {
		c.working = address
	}
}

// avoid makes new connections begin after a node at which a read has timed out.
func (c *cluster) avoid(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.working == "" || c.working == address {
		c.working = c.after(address)
	}
}

func (c *cluster) currentID() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id
}

// seemsWrong tells whether a failure points to a mistake in the addresses, rather than to a cluster that is worth waiting for.
func (c *cluster) seemsWrong(err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if line, ok := errors.AsType[refusal](err); ok && line.passes() {
		c.reached = true
	}
	failure, ok := errors.AsType[net.Error](err)
	return !c.reached && !(ok && failure.Timeout())
}

// connect returns a link to a node of the cluster, and the cluster's id. The link is closed when life ends.
func (c *cluster) connect(life context.Context, address string, limit time.Duration) (net.Conn, string, error) {
	deadline := time.Now().Add(limit)
	dialing, cancel := context.WithDeadline(life, deadline)
	defer cancel()
	link, err := c.dial(dialing, "tcp", address)
	if err != nil {
		return nil, "", err
	}
	context.AfterFunc(life, func() { link.Close() })
	if err := link.SetDeadline(deadline); err != nil {
		return nil, "", err
	}
	id, err := ask(link, "HELLO", "RESUMABLE")
	if err != nil {
		return nil, "", err
	}
	if own := c.adopt(id); own != id {
		return nil, "", c.meetStranger(link, address, own, id)
	}
	return link, id, link.SetDeadline(time.Time{})
}

func ask(link net.Conn, name, argument string) (line string, err error) {
	if _, err = link.Write(appendMessage(nil, name, []byte(argument))); err == nil {
		line, err = readLine(bufio.NewReader(link))
	}
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", name, argument, err)
	}
	return line, nil
}

// adopt remembers the first id, and returns the one that is remembered.
func (c *cluster) adopt(id string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.id == "" {
		c.id, c.reached = id, true
	}
	return c.id
}

// meetStranger moves to another cluster if that has replaced this one. Either way the link is of no further use, and the error says why.
func (c *cluster) meetStranger(link net.Conn, address, own, other string) error {
	unrelated := fmt.Errorf("the node belongs to cluster %s, not to %s", other, own)
	if !slices.Contains(c.given, address) {
		return unrelated
	}
	if line, err := ask(link, "REPLACES", own); err != nil {
		return fmt.Errorf("%w: %w", unrelated, err)
	} else if line != "OK" {
		return unrelated
	}
	c.mu.Lock()
	if c.id == own {
		c.id, c.learned, c.working = other, nil, address
	}
	c.mu.Unlock()
	for _, step := range abandoned.of(own) {
		abandoned.remove(step)
	}
	return errReplaced
}
