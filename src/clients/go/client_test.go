package quorate_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"quorate.invalid/quorate"
)

// These tests cover what is particular to go-redis. tests/clients/packages.py covers the protocol, with real nodes.

func frame(kind, step, data string) string {
	return fmt.Sprintf("+%s %d 0 0 %d\r\n%s", kind, len(step), len(data), data)
}

func readMessage(r io.Reader) ([]string, error) {
	var count, size int
	if _, err := fmt.Fscanf(r, "*%d\n", &count); err != nil {
		return nil, err
	}
	var words []string
	for range count {
		if _, err := fmt.Fscanf(r, "$%d\n", &size); err != nil {
			return nil, err
		}
		word := make([]byte, size+2)
		if _, err := io.ReadFull(r, word); err != nil {
			return nil, err
		}
		words = append(words, string(word[:size]))
	}
	return words, nil
}

func serve(link net.Conn, id string, answer func(step string) string, settle func()) {
	defer link.Close()
	for r := bufio.NewReader(link); ; {
		switch words, err := readMessage(r); {
		case err != nil:
			return
		case words[0] == "HELLO":
			fmt.Fprintf(link, "+%s\r\n", id)
		case words[0] == "RESUME", words[0] == "PART" && words[1] == "":
		case words[0] == "ABANDON":
			settle()
			fmt.Fprint(link, frame("END", "", ""))
		case words[1] == "":
			fmt.Fprint(link, frame("DONE", "", ""))
		case strings.Contains(words[1], "hello"):
			fmt.Fprint(link, frame("DONE", words[1], "%0\r\n"))
		default:
			fmt.Fprint(link, answer(words[1]))
		}
	}
}

// nodeOf starts a cluster of one node. That answers ABANDON when settle returns.
func nodeOf(t *testing.T, answer func(step string) string, settle func()) []string {
	id := rand.Text()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for link, err := listener.Accept(); err == nil; link, err = listener.Accept() {
			go serve(link, id, answer, settle)
		}
	}()
	t.Cleanup(func() { listener.Close() })
	return []string{listener.Addr().String()}
}

func clientAt(t *testing.T, nodes []string, options redis.Options, failover ...quorate.Option) *redis.Client {
	options.DisableIdentity = true
	client := quorate.NewClient(nodes, &options, failover...)
	t.Cleanup(func() { client.Close() })
	return client
}

func clientOf(t *testing.T, answer func(step string) string) *redis.Client {
	return clientAt(t, nodeOf(t, answer, func() {}), redis.Options{})
}

func incrTwice(pipe redis.Pipeliner) error {
	pipe.Incr(context.Background(), "a")
	pipe.Incr(context.Background(), "b")
	return nil
}

func TestCancellingAnOpenStepGivesItsID(t *testing.T) {
	for name, call := range map[string]func(context.Context, *redis.Client) error{
		"command":  func(ctx context.Context, c *redis.Client) error { return c.Incr(ctx, "a").Err() },
		"blocking": func(ctx context.Context, c *redis.Client) error { return c.BLPop(ctx, time.Hour, "a").Err() },
		"multi":    func(ctx context.Context, c *redis.Client) error { _, err := c.TxPipelined(ctx, incrTwice); return err },
		"watch":    func(ctx context.Context, c *redis.Client) error { return c.Watch(ctx, nil, "a") },
	} {
		ctx, cancel := context.WithCancel(t.Context())
		err := call(ctx, clientOf(t, func(string) string { cancel(); return "" }))
		unknown, ok := errors.AsType[*quorate.UnknownOutcomeError](err)
		if !ok || !strings.HasSuffix(unknown.ID, "-3") || !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestADeadlineEndsACall(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := clientOf(t, func(string) string { return "" }).Incr(ctx, "a").Err(); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
}

func TestAPipelineIsRepeatedOnlyIfNoneOfItRan(t *testing.T) {
	for replies, want := range map[string]int32{"": 2, ":1\r\n": 1, "-TRYAGAIN later\r\n:1\r\n": 1} {
		var steps atomic.Int32
		_, err := clientOf(t, func(step string) string {
			if steps.Add(1) == 1 {
				return frame("END", "", replies)
			}
			return frame("DONE", step, ":1\r\n:1\r\n")
		}).Pipelined(t.Context(), incrTwice)
		if steps.Load() != want || (err == nil) != (want == 2) {
			t.Errorf("after %q: %d steps, error %v", replies, steps.Load(), err)
		}
	}
}

func TestAReadThatFailsAfterWatchEndsItsTransaction(t *testing.T) {
	nodes := nodeOf(t, func(step string) string {
		if strings.Contains(step, "exec") {
			t.Error("EXEC was sent")
		}
		if strings.Contains(step, "watch") {
			return frame("DONE", step, "+OK\r\n")
		}
		return frame("END", "", "")
	}, func() {})
	err := clientAt(t, nodes, redis.Options{}).Watch(t.Context(), func(tx *redis.Tx) error {
		if tx.Get(t.Context(), "a").Err() == nil {
			t.Error("the read has succeeded")
		}
		_, err := tx.TxPipelined(t.Context(), incrTwice)
		return err
	}, "a")
	if err == nil {
		t.Error("the transaction has succeeded")
	}
}

func TestATransactionNeverLeavesItsWatchBehind(t *testing.T) {
	var steps atomic.Int32
	client := clientOf(t, func(string) string { steps.Add(1); return frame("END", "", "+OK\r\n") })
	err := client.Watch(t.Context(), func(tx *redis.Tx) error { _, err := tx.TxPipelined(t.Context(), incrTwice); return err }, "a")
	if err == nil || steps.Load() != 1 {
		t.Fatalf("%d steps, error %v", steps.Load(), err)
	}
}
