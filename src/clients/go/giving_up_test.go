package quorate_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"quorate.invalid/quorate"
)

const short = 50 * time.Millisecond

// holdStep begins a frame that never ends.
const holdStep = "+PUSH 0 0 0 1000\r\n"

func silent(string) string { return "" }

// slow is a node that takes several times the short timeout.
func slow(step string) string {
	<-time.After(4 * short)
	return frame("DONE", step, ":1\r\n")
}

func isTimeout(err error) bool {
	failure, ok := errors.AsType[net.Error](err)
	return ok && failure.Timeout()
}

func isUnknown(err error) bool {
	_, ok := errors.AsType[*quorate.UnknownOutcomeError](err)
	return ok
}

func TestReadTimeoutEndsOnlyReads(t *testing.T) {
	client := clientAt(t, nodeOf(t, slow, func() {}), redis.Options{ReadTimeout: short})
	rebuilt := redis.NewClient(client.Options())
	defer rebuilt.Close()
	for name, c := range map[string]*redis.Client{"client": client, "rebuilt": rebuilt} {
		if err := c.Exists(t.Context(), "a").Err(); !isTimeout(err) {
			t.Errorf("%s, read: %v", name, err)
		}
		for _, command := range []string{"incr", "xread"} {
			if err := c.Do(t.Context(), command, "a").Err(); err != nil {
				t.Errorf("%s, %s: %v", name, command, err)
			}
		}
	}
}

func TestWithTimeoutReplacesReadTimeout(t *testing.T) {
	nodes := nodeOf(t, slow, func() {})
	limited, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for _, ctx := range []context.Context{context.Background(), limited} {
		if err := clientAt(t, nodes, redis.Options{ReadTimeout: short}).WithTimeout(time.Minute).Exists(ctx, "a").Err(); err != nil {
			t.Errorf("longer: %v", err)
		}
	}
	if err := clientOf(t, silent).WithTimeout(short).Exists(limited, "a").Err(); !isTimeout(err) {
		t.Errorf("shorter: %v", err)
	}
}

func TestAPipelineThatHasWrittenIsNoRead(t *testing.T) {
	const write = "*2\r\n$4\r\nincr\r\n$1\r\na\r\n"
	more := strings.Replace(frame("DONE", write, ":1\r\n"), " 0 ", " 1 ", 1)
	nodes := nodeOf(t, func(string) string { return more + holdStep }, func() {})
	rebuilt := redis.NewClient(clientAt(t, nodes, redis.Options{ReadTimeout: short}).Options()) // it would repeat after a timeout
	defer rebuilt.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 6*short)
	defer cancel()
	pipe := rebuilt.Pipeline()
	pipe.Incr(ctx, "a")
	pipe.Get(ctx, "a")
	if _, err := pipe.Exec(ctx); !isUnknown(err) {
		t.Fatal(err)
	}
}

func TestAReadTimesOutWhileItWaitsForThePool(t *testing.T) {
	popping := make(chan bool, 1)
	nodes := nodeOf(t, func(string) string { popping <- true; return "" }, func() {})
	client := clientAt(t, nodes, redis.Options{ReadTimeout: short, PoolSize: 1})
	go client.BLPop(t.Context(), 0, "a")
	<-popping
	if err := client.Get(context.Background(), "a").Err(); !isTimeout(err) {
		t.Fatal(err)
	}
}

func TestAContextEndsAReadWithItsOwnError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := clientOf(t, func(string) string { cancel(); return "" }).Get(ctx, "a").Err(); err != context.Canceled {
		t.Fatal(err)
	}
}

func TestAnAbandonedStepHoldsUpOtherClientsAndCloseButNotItsCall(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	release := make(chan bool)
	var settled atomic.Bool
	nodes := nodeOf(t, func(string) string { cancel(); return "" }, func() { <-release; settled.Store(true) })
	client := clientAt(t, nodes, redis.Options{})
	began := time.Now()
	if err := client.Incr(ctx, "a").Err(); !isUnknown(err) || time.Since(began) > 2*time.Second {
		t.Errorf("after %v: %v", time.Since(began), err)
	}
	err := clientAt(t, nodes, redis.Options{}, quorate.WithDeadline(short)).Incr(t.Context(), "a").Err()
	if err == nil || isUnknown(err) || !strings.Contains(err.Error(), "not settled") {
		t.Errorf("another client: %v", err)
	}
	time.AfterFunc(short, func() { close(release) })
	if err := client.Close(); err != nil || !settled.Load() {
		t.Errorf("Close has not waited: %v", err)
	}
}

func TestADeadlineEndsBeforeTheClusterMayForgetAWrite(t *testing.T) {
	nodes := nodeOf(t, func(step string) string { return frame("DONE", step, ":1\r\n") }, func() {})
	err := clientAt(t, nodes, redis.Options{}, quorate.WithDeadline(10*time.Minute)).Incr(t.Context(), "a").Err()
	if err == nil || !strings.Contains(err.Error(), "below 10m") {
		t.Errorf("got %v", err)
	}
}

func TestNewClientRunsNoCallback(t *testing.T) {
	clientAt(t, nodeOf(t, silent, func() {}), redis.Options{
		OnConnect:           func(context.Context, *redis.Conn) error { t.Error("OnConnect"); return nil },
		CredentialsProvider: func() (string, string) { t.Error("CredentialsProvider"); return "", "" },
		Dialer:              func(context.Context, string, string) (net.Conn, error) { t.Error("Dialer"); return nil, net.ErrClosed },
	})
}
