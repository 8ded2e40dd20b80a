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
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	calls    sync.Map // see taggedContext

	mu      sync.Mutex
	id      string
	learned []string
	working string
}

func (c *cluster) validate() error {
	if len(c.given) == 0 {
		return errors.New(`quorate: the list of nodes is empty; give NewClient at least one "host:port"`)
	}
	for _, address := range c.given {
		if _, _, err := net.SplitHostPort(address); err != nil {
			return fmt.Errorf(`quorate: %v; give NewClient each node as "host:port"`, err)
		}
	}
	return nil
}

// next returns the address to try after one that failed, or the first one to try after "".
func (c *cluster) next(failed string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if failed == "" && c.working != "" {
		return c.working
	}
	var all []string
	for _, address := range slices.Concat(c.given, c.learned) {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	return all[(slices.Index(all, failed)+1)%len(all)]
}

func (c *cluster) learn(addresses []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.learned = addresses
}

func (c *cluster) prefer(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.working = address
}

func (c *cluster) reached() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id != ""
}

// greet checks that a node belongs to the cluster.
func (c *cluster) greet(link net.Conn, deadline time.Time) error {
	if err := link.SetDeadline(deadline); err != nil {
		return err
	}
	if _, err := link.Write(appendMessage(nil, "HELLO", []byte("RESUMABLE"))); err != nil {
		return err
	}
	id, err := readLine(bufio.NewReader(link))
	if err != nil {
		return fmt.Errorf("HELLO RESUMABLE: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.id != "" && c.id != id {
		return fmt.Errorf("the node belongs to cluster %s, not to %s", id, c.id)
	}
	c.id = id
	return link.SetDeadline(time.Time{})
}
