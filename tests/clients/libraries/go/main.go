// Tests unmodified go-redis and asynq, connected in each way that docs/clients.md shows. go_and_java.py runs it.
//
// The arguments are the nodes' ordinary addresses and those of their cluster ports, each separated by commas.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
)

func main() {
	nodes, cluster := strings.Split(os.Args[1], ","), strings.Split(os.Args[2], ",")
	ctx := context.Background()
	for way, client := range map[string]redis.UniversalClient{
		"address":  redis.NewClient(&redis.Options{Addr: nodes[0]}),
		"sentinel": redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: nodes}),
		"cluster":  redis.NewClusterClient(&redis.ClusterOptions{Addrs: cluster, ClusterStateReloadInterval: 2 * time.Second}),
	} {
		name := "go-redis:" + way
		report(name, errors.Join(count(ctx, client, name), publish(ctx, client, name), client.Close()))
	}
	for way, connection := range map[string]asynq.RedisConnOpt{
		"address":  asynq.RedisClientOpt{Addr: nodes[0]},
		"sentinel": asynq.RedisFailoverClientOpt{MasterName: "mymaster", SentinelAddrs: nodes},
		"cluster":  asynq.RedisClusterClientOpt{Addrs: cluster},
	} {
		report("asynq:"+way, retryTask(connection, way))
	}
}

func report(name string, err error) {
	if err != nil {
		log.Fatalf("%s FAILED: %v", name, err)
	}
	fmt.Println(name, "ok")
}

func equal[T comparable](got, wanted T) error {
	if got != wanted {
		return fmt.Errorf("wanted %v, got %v", wanted, got)
	}
	return nil
}

// count increments a key by a pipeline, a transaction and a script.
func count(ctx context.Context, client redis.UniversalClient, key string) error {
	twice := func(pipe redis.Pipeliner) error {
		pipe.Incr(ctx, key)
		pipe.Incr(ctx, key)
		return nil
	}
	if _, err := client.Pipelined(ctx, twice); err != nil {
		return fmt.Errorf("pipeline: %w", err)
	}
	transaction := func(tx *redis.Tx) error {
		_, err := tx.TxPipelined(ctx, twice)
		return err
	}
	if err := client.Watch(ctx, transaction, key); err != nil {
		return fmt.Errorf("transaction: %w", err)
	}
	total, err := redis.NewScript("return redis.call('INCR', KEYS[1])").Run(ctx, client, []string{key}).Int()
	if err != nil {
		return fmt.Errorf("script: %w", err)
	}
	return equal(total, 5)
}

func publish(ctx context.Context, client redis.UniversalClient, channel string) error {
	subscription := client.Subscribe(ctx, channel)
	if _, err := subscription.Receive(ctx); err != nil {
		return fmt.Errorf("subscribe: %w", err)
	}
	if err := client.Publish(ctx, channel, "hello").Err(); err != nil {
		return fmt.Errorf("publish: %w", err)
	}
	message := <-subscription.Channel()
	return errors.Join(equal(message.Payload, "hello"), subscription.Close())
}

// retryTask runs a unique task whose first attempt fails.
func retryTask(connection asynq.RedisConnOpt, queue string) error {
	client := asynq.NewClient(connection)
	task := asynq.NewTask("mail", []byte("hello"), asynq.Queue(queue), asynq.Unique(time.Hour))
	if _, err := client.Enqueue(task); err != nil {
		return fmt.Errorf("enqueue: %w", err)
	}
	if _, err := client.Enqueue(task); !errors.Is(err, asynq.ErrDuplicateTask) {
		return fmt.Errorf("wanted the duplicate to be refused, got %v", err)
	}
	server := asynq.NewServer(connection, asynq.Config{
		Queues:                   map[string]int{queue: 1},
		RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return 0 },
		TaskCheckInterval:        50 * time.Millisecond,
		DelayedTaskCheckInterval: 50 * time.Millisecond,
		LogLevel:                 asynq.ErrorLevel,
	})
	done := make(chan string, 1)
	handle := func(ctx context.Context, task *asynq.Task) error {
		if retries, _ := asynq.GetRetryCount(ctx); retries == 0 {
			return errors.New("the first attempt fails")
		}
		done <- string(task.Payload())
		return nil
	}
	if err := server.Start(asynq.HandlerFunc(handle)); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	defer server.Shutdown()
	return errors.Join(equal(<-done, "hello"), client.Close())
}
