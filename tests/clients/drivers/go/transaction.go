package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/redis/go-redis/v9"
	"quorate.invalid/quorate"
)

func (d *driver) transactions(ctx context.Context, r request) (any, error) {
	var mu sync.Mutex
	var workers sync.WaitGroup
	var results []any
	var failure error
	for range r.Workers {
		workers.Go(func() {
			for range r.Rounds {
				result, err := d.transaction(ctx, r)
				mu.Lock()
				results, failure = append(results, result), errors.Join(failure, err)
				mu.Unlock()
			}
		})
	}
	workers.Wait()
	return results, failure
}

func (d *driver) transaction(ctx context.Context, r request) (result []any, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v", value)
		}
	}()
	calls := 0
	return quorate.RunTransaction(ctx, d.client, func(tx quorate.Tx) ([]any, error) {
		calls++
		d.latest.Store(tx)
		replies, err := d.steps(ctx, r, tx, calls == 1)
		switch {
		case err == nil && r.Fail == "abort":
			panic("on purpose")
		case err == nil && r.Fail == "error":
			err = errors.New("on purpose")
		}
		return replies, err
	}, quorate.WithTries(r.Tries))
}

func (d *driver) steps(ctx context.Context, r request, tx quorate.Tx, isFirst bool) ([]any, error) {
	var cmds []*redis.Cmd
	pipe := tx.Pipeline()
	for _, words := range r.Commands {
		switch {
		case words[0] == "OUTSIDE" || words[0] == "FIRST":
			if isFirst || words[0] == "OUTSIDE" {
				if err := d.client.Do(ctx, words[1:]...).Err(); err != nil {
					return nil, err
				}
			}
			continue
		case words[0] == "SCRIPT":
			cmds = append(cmds, redis.NewScript(words[1].(string)).Run(ctx, tx, []string{words[2].(string)}))
		case r.Pipelined:
			cmds = append(cmds, pipe.Do(ctx, words...))
		default:
			cmds = append(cmds, tx.Do(ctx, words...))
		}
		if err := cmds[len(cmds)-1].Err(); err != nil && err != redis.Nil && !r.Swallow {
			return nil, err
		}
	}
	if _, err := pipe.Exec(ctx); err != nil && !r.Swallow {
		return nil, err
	}
	replies := []any{}
	for _, cmd := range cmds {
		if cmd.Err() == nil || cmd.Err() == redis.Nil {
			replies = append(replies, cmd.Val())
		}
	}
	return replies, nil
}

func (d *driver) conditional(ctx context.Context, r request) (result any, err error) {
	run := func(pipe redis.Pipeliner) error {
		if len(r.Args) > 0 {
			must(d.client.Do(ctx, r.Args...).Err())
		}
		var cmds []*redis.Cmd
		for _, words := range r.Commands {
			cmds = append(cmds, pipe.Do(ctx, words...))
		}
		for _, words := range r.Conditions {
			key, value := words[1], words[len(words)-1]
			quorate.Require(ctx, pipe, map[string]quorate.Condition{
				"NX": quorate.Absent(key), "XX": quorate.Exists(key), "IFEQ": quorate.Equals(key, value), "IFNE": quorate.Differs(key, value),
			}[words[0]])
		}
		_, err := pipe.Exec(ctx)
		replies := []any{}
		for _, cmd := range cmds {
			replies = append(replies, cmd.Val())
		}
		result = replies
		return err
	}
	if r.Key == "" {
		err = run(d.client.TxPipeline())
	} else {
		err = d.client.Watch(ctx, func(tx *redis.Tx) error { return run(tx.TxPipeline()) }, r.Key)
	}
	if err == redis.TxFailedErr {
		return nil, nil
	}
	return result, err
}
