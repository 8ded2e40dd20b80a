package quorate_test

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"
	"quorate.invalid/quorate"
)

// scripted returns a client whose node answers OK unless replies has the command, and a function that lists the commands so far.
func scripted(t *testing.T, replies map[string]string) (*redis.Client, func() string) {
	var mu sync.Mutex
	var names []string
	client := clientOf(t, func(step string) string {
		mu.Lock()
		defer mu.Unlock()
		name := strings.ToUpper(regexp.MustCompile(`[A-Za-z]+`).FindString(step))
		if name != "QUIT" {
			names = append(names, name)
		}
		if reply, ok := replies[name]; ok {
			return frame("DONE", step, reply+"\r\n")
		}
		return frame("DONE", step, "+OK\r\n")
	})
	return client, func() string {
		mu.Lock()
		defer mu.Unlock()
		return strings.Join(names, " ")
	}
}

func TestACancelledTransactionIsRolledBack(t *testing.T) {
	client, heard := scripted(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := quorate.RunTransaction(ctx, client, func(quorate.Tx) (int, error) { cancel(); return 1, nil })
	if !errors.Is(err, context.Canceled) || heard() != "BEGIN ROLLBACK" || client.PoolStats().IdleConns != 1 {
		t.Fatalf("commands %q, error %v, pool %+v", heard(), err, client.PoolStats())
	}
}

func TestAConnectionThatCannotRollBackLeavesThePool(t *testing.T) {
	client, heard := scripted(t, map[string]string{"ROLLBACK": "-TRYAGAIN later"})
	own := errors.New("on purpose")
	_, err := quorate.RunTransaction(t.Context(), client, func(quorate.Tx) (int, error) { return 0, own })
	if err != own || heard() != "BEGIN ROLLBACK" || client.PoolStats().TotalConns != 0 {
		t.Fatalf("commands %q, error %v, pool %+v", heard(), err, client.PoolStats())
	}
}

func TestOnlySomeRefusalsAreRetried(t *testing.T) {
	for _, c := range []struct{ command, reply, want string }{
		{"BEGIN", "-TRYAGAIN later", "BEGIN ROLLBACK BEGIN ROLLBACK"},
		{"BEGIN", "-NOPERM no", "BEGIN ROLLBACK"},
		{"COMMIT", "-CLUSTERDOWN down", "BEGIN COMMIT BEGIN COMMIT"},
		{"COMMIT", "-UNKNOWN perhaps", "BEGIN COMMIT"},
	} {
		client, heard := scripted(t, map[string]string{c.command: c.reply})
		_, err := quorate.RunTransaction(t.Context(), client, func(quorate.Tx) (int, error) { return 0, nil }, quorate.WithTries(2))
		if err == nil || err.Error() != c.reply[1:] || heard() != c.want {
			t.Errorf("%v: commands %q, error %v", c, heard(), err)
		}
	}
}

func TestConditionsOutsideATransactionSendNothing(t *testing.T) {
	client, heard := scripted(t, nil)
	pipe := client.Pipeline()
	set := pipe.Set(t.Context(), "a", 1, 0)
	quorate.Require(t.Context(), pipe, quorate.Absent("a"))
	if _, err := pipe.Exec(t.Context()); err == nil || set.Err() != err || heard() != "" {
		t.Fatalf("commands %q, error %v", heard(), err)
	}
}
