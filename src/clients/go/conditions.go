package quorate

import (
	"context"
	"errors"

	"github.com/redis/go-redis/v9"
)

var errNoTransaction = errors.New("quorate: conditions need a transaction; give Require a TxPipeline")

// A Condition must be true of a key when a transaction commits.
type Condition struct{ words []any }

// Absent is NX: the key doesn't exist.
func Absent(key string) Condition { return Condition{[]any{"NX", key}} }

// Exists is XX: the key exists, with any type.
func Exists(key string) Condition { return Condition{[]any{"XX", key}} }

// Equals is IFEQ: the key is a string with this value.
func Equals(key string, value any) Condition { return Condition{[]any{"IFEQ", key, value}} }

// Differs is IFNE: the key doesn't exist, or is a string with another value.
func Differs(key string, value any) Condition { return Condition{[]any{"IFNE", key, value}} }

// Require adds conditions to a TxPipeline of a client from NewClient. Unless all hold at the commit, Exec returns redis.TxFailedErr, and
// nothing is written. Each call takes a place among the commands that Exec returns.
func Require(ctx context.Context, pipe redis.Pipeliner, conditions ...Condition) {
	// A client without the hook sends this unknown command, so its transaction is discarded.
	r := requirement{StatusCmd: redis.NewStatusCmd(ctx, "quorate.Require needs a client from quorate.NewClient")}
	for _, condition := range conditions {
		r.words = append(r.words, condition.words...)
	}
	_ = pipe.Process(ctx, r) // only queues it
}

// requirement stands in a pipeline until the hook moves its words to the EXEC.
type requirement struct {
	*redis.StatusCmd
	words []any
}

func isRequirement(cmd redis.Cmder) bool {
	_, ok := cmd.(requirement)
	return ok
}

// sendWithConditions sends a pipeline that has requirements. go-redis has put MULTI and EXEC around it, if it is a transaction.
func sendWithConditions(ctx context.Context, send redis.ProcessPipelineHook, cmds []redis.Cmder) error {
	last := len(cmds) - 1
	if _, isOfLibrary := cmds[last].(*redis.SliceCmd); !isOfLibrary || cmds[0].Name() != "multi" || cmds[last].Name() != "exec" {
		return fail(cmds, errNoTransaction)
	}
	var sent, required []redis.Cmder
	exec := append([]any{}, cmds[last].Args()...)
	for _, cmd := range cmds[:last] {
		if r, ok := cmd.(requirement); ok {
			exec, required = append(exec, r.words...), append(required, cmd)
		} else {
			sent = append(sent, cmd)
		}
	}
	if len(sent) == 1 {
		sent = append(sent, redis.NewStatusCmd(ctx, "ping")) // go-redis panics at an empty transaction
	}
	conditional := redis.NewSliceCmd(ctx, exec...)
	err := send(ctx, append(sent, conditional))
	_ = fail(append(required, cmds[last]), conditional.Err())
	return err
}
