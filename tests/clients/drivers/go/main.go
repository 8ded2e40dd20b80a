// The driver of the Go package for tests/clients/packages.py: one JSON request and one reply per line.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"quorate.invalid/quorate"
)

type config struct {
	Nodes              []string
	User, Password, CA string
	DB                 int
	Resp3, Plain       bool
	Sentinel, Cache    bool
	Deadline           int `json:"deadline_ms"`
	Timeout            int `json:"timeout_ms"`
	URL                string
}

type request struct {
	Op, Key, Source, Channel string
	Config                   config
	Args                     []any
	Keys                     []string
	Commands                 [][]any
	Conditions               [][]string
	Workers, Rounds, Tries   int
	Count                    int
	Swallow, Pipelined       bool
	Fail                     string
}

type driver struct {
	client       *redis.Client
	scripts      map[string]*redis.Script
	subscription *redis.PubSub
	messages     <-chan *redis.Message
	load         *load
	abandon      func()        // ends the command of `begin`
	latest       *atomic.Value // the Tx of the last function
}

type load struct {
	Acknowledged int `json:"acknowledged"`
	Errors       int `json:"errors"`
	Wrong        int `json:"wrong"`
	FirstError   any `json:"first_error"`

	mu      sync.Mutex
	stopped atomic.Bool
	workers sync.WaitGroup
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func open(c config) driver {
	options := &redis.Options{Username: c.User, Password: c.Password, DB: c.DB, Protocol: 2}
	if c.URL != "" {
		var err error
		c.Nodes, options, err = quorate.ParseURL(c.URL)
		must(err)
		options.Protocol = 2
	}
	timeout := time.Duration(c.Timeout) * time.Millisecond
	options.DialTimeout, options.ReadTimeout, options.WriteTimeout = timeout, timeout, timeout
	if c.Resp3 {
		options.Protocol = 3
	}
	if c.Cache {
		options.ClientSideCacheConfig = &redis.ClientSideCacheConfig{}
	}
	if c.CA != "" {
		pem, err := os.ReadFile(c.CA)
		must(err)
		options.TLSConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !options.TLSConfig.RootCAs.AppendCertsFromPEM(pem) {
			log.Fatalf("%s has no certificate", c.CA)
		}
	}
	d := driver{scripts: map[string]*redis.Script{}, latest: &atomic.Value{}}
	switch {
	case c.Sentinel:
		d.client = redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: c.Nodes, DB: c.DB})
	case c.Plain:
		options.Addr = c.Nodes[0]
		d.client = redis.NewClient(options)
	case c.Deadline > 0:
		d.client = quorate.NewClient(c.Nodes, options, quorate.WithDeadline(time.Duration(c.Deadline)*time.Millisecond))
	default:
		d.client = quorate.NewClient(c.Nodes, options)
	}
	return d
}

func (d *driver) close() {
	if d.subscription != nil {
		must(d.subscription.Close())
	}
	must(d.client.Close())
}

func (d *driver) handle(ctx context.Context, r request) (any, error) {
	switch r.Op {
	case "open":
		d.close()
		*d = open(r.Config)
		return "OK", nil
	case "call":
		return d.client.Do(ctx, r.Args...).Result()
	case "pipeline":
		return batch(ctx, d.client.Pipeline(), r.Commands)
	case "multi":
		return batch(ctx, d.client.TxPipeline(), r.Commands)
	case "conditional":
		return d.conditional(ctx, r)
	case "watch":
		return d.watch(ctx, r.Key)
	case "script":
		if d.scripts[r.Source] == nil {
			d.scripts[r.Source] = redis.NewScript(r.Source)
		}
		return d.scripts[r.Source].Run(ctx, d.client, r.Keys, r.Args...).Result()
	case "transaction":
		return d.transactions(ctx, r)
	case "late":
		return d.latest.Load().(quorate.Tx).Do(ctx, r.Args...).Result()
	case "begin":
		d.begin(ctx, r.Args)
		return "OK", nil
	case "abandon":
		d.abandon()
		return "OK", nil
	case "burst":
		return d.burst(ctx, r.Key, r.Count), nil
	case "subscribe":
		d.subscription = d.client.Subscribe(ctx, r.Channel)
		_, err := d.subscription.Receive(ctx)
		d.messages = d.subscription.Channel()
		return "OK", err
	case "message":
		return (<-d.messages).Payload, nil
	case "start":
		l, client := &load{}, d.client
		for i := range r.Workers {
			l.workers.Go(func() { l.count(ctx, client, fmt.Sprintf("%s:%d", r.Key, i)) })
		}
		d.load = l
		return "OK", nil
	case "stop":
		d.load.stopped.Store(true)
		d.load.workers.Wait()
		return d.load, nil
	}
	return nil, fmt.Errorf("unknown op %q", r.Op)
}

func (d *driver) begin(ctx context.Context, args []any) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	client := d.client
	running.Go(func() {
		if err := client.Do(ctx, args...).Err(); !errors.Is(err, context.Canceled) {
			log.Printf("%v has ended before it was abandoned: %v", args, err)
		}
	})
	d.abandon = func() { cancel(); running.Wait() }
}

func (d *driver) burst(ctx context.Context, key string, count int) []string {
	var mu sync.Mutex
	var calls sync.WaitGroup
	failures := []string{}
	for range count {
		calls.Go(func() {
			if err := d.client.Incr(ctx, key).Err(); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failures = append(failures, err.Error())
			}
		})
	}
	calls.Wait()
	return failures
}

func batch(ctx context.Context, pipe redis.Pipeliner, commands [][]any) (any, error) {
	for _, args := range commands {
		pipe.Do(ctx, args...)
	}
	cmds, err := pipe.Exec(ctx)
	if _, replied := errors.AsType[redis.Error](err); err != nil && (!replied || err == redis.TxFailedErr || redis.IsExecAbortError(err)) {
		return nil, err
	}
	replies := make([]any, len(cmds))
	for i, cmd := range cmds {
		if replies[i], err = cmd.(*redis.Cmd).Result(); err != nil && err != redis.Nil {
			replies[i] = err
		}
	}
	return replies, nil
}

func (d *driver) watch(ctx context.Context, key string) (int64, error) {
	for {
		var old int64
		err := d.client.Watch(ctx, func(tx *redis.Tx) (err error) {
			if old, err = tx.Get(ctx, key).Int64(); err != nil && err != redis.Nil {
				return err
			}
			_, err = tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Set(ctx, key, old+1, 0).Err() })
			return err
		}, key)
		if err != redis.TxFailedErr {
			return old + 1, err
		}
	}
}

func (l *load) count(ctx context.Context, client *redis.Client, key string) {
	for previous := int64(0); !l.stopped.Load(); {
		reply, err := client.Incr(ctx, key).Result()
		l.mu.Lock()
		if err == nil {
			l.Acknowledged++
			if reply != previous+1 {
				l.Wrong++
			}
			previous = reply
		} else if l.Errors++; l.FirstError == nil {
			l.FirstError = err.Error()
		}
		l.mu.Unlock()
	}
}

func toJSON(value any) any {
	switch v := value.(type) {
	case error:
		if unknown, ok := errors.AsType[*quorate.UnknownOutcomeError](v); ok {
			return map[string]string{"error": v.Error(), "id": unknown.ID}
		}
		return map[string]string{"error": v.Error()}
	case []any:
		for i := range v {
			v[i] = toJSON(v[i])
		}
	case map[any]any:
		flat := []any{}
		for key, item := range v {
			flat = append(flat, key, toJSON(item))
		}
		return flat
	}
	return value
}

func main() {
	var c config
	must(json.Unmarshal([]byte(os.Args[1]), &c))
	d := open(c)
	defer d.close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		err := in.Decode(&r)
		if err == io.EOF {
			return
		}
		must(err)
		if value, err := d.handle(ctx, r); err != nil && err != redis.Nil {
			must(out.Encode(toJSON(err)))
		} else {
			must(out.Encode(map[string]any{"ok": toJSON(value)}))
		}
	}
}
