// The part of drill.py by asynq.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
	"quorate.invalid/quorate"
)

// logger reports asynq's warnings and errors.
type logger struct{}

func (logger) Debug(...any)       {}
func (logger) Info(...any)        {}
func (l logger) Warn(args ...any) { l.Error(args...) }
func (logger) Error(args ...any)  { fmt.Printf("error %q\n", fmt.Sprint(args...)) }
func (logger) Fatal(args ...any)  { log.Fatal(args...) }

func connect() redis.UniversalClient {
	var config struct {
		Nodes    []string
		DB       int
		Sentinel bool
	}
	if err := json.Unmarshal([]byte(os.Getenv("DRILL")), &config); err != nil {
		log.Fatal(err)
	}
	if config.Sentinel {
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: config.Nodes, DB: config.DB})
	}
	return quorate.NewClient(config.Nodes, &redis.Options{DB: config.DB})
}

func note(_ context.Context, task *asynq.Task) error {
	_, err := fmt.Printf("ran %s\n", task.Payload())
	return err
}

func main() {
	connection := connect()
	// By default, a worker that finds no job rests for a second, and most kills would miss it.
	config := asynq.Config{Concurrency: 10, Logger: logger{}, TaskCheckInterval: 20 * time.Millisecond}
	if err := asynq.NewServerFromRedisClient(connection, config).Start(asynq.HandlerFunc(note)); err != nil {
		log.Fatal(err)
	}
	client := asynq.NewClientFromRedisClient(connection)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if _, err := client.Enqueue(asynq.NewTask("note", []byte(lines.Text()))); err != nil {
			logger{}.Error(err)
		} else {
			fmt.Println("sent", lines.Text())
		}
	}
}
