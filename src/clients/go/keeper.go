package quorate

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

// keeper makes Client.Close wait for abandoned steps. go-redis has no hook for Close, and closes a connection at once when its call is
// cancelled. But it closes the connections of subscribers after all others. So the keeper poses as one, which leads nowhere.
type keeper struct{ cluster *cluster }

// keeperKey marks the context for which the dialer returns a keeper.
type keeperKey struct{}

func addKeeper(client *redis.Client) {
	// The copy shares the pools, but has options and hooks of its own. None of the application's callbacks may run for the keeper.
	twin := client.WithTimeout(century)
	opt := twin.Options()
	opt.OnConnect, opt.Limiter = nil, nil
	opt.CredentialsProvider, opt.CredentialsProviderContext, opt.StreamingCredentialsProvider = nil, nil, nil
	twin.AddHook(skipCommands{})
	twin.Subscribe(context.WithValue(context.Background(), keeperKey{}, true), "keeper")
}

// Close reports a step that is still unsettled, although go-redis 9.24 does not pass that on.
func (k *keeper) Close() error {
	if err := k.cluster.linger(); err != nil {
		return fmt.Errorf("quorate: the client is closed, but %v", err)
	}
	return nil
}

func (*keeper) Read([]byte) (int, error)         { return 0, net.ErrClosed }
func (*keeper) Write(p []byte) (int, error)      { return len(p), nil }
func (*keeper) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (*keeper) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*keeper) SetDeadline(time.Time) error      { return nil }
func (*keeper) SetReadDeadline(time.Time) error  { return nil }
func (*keeper) SetWriteDeadline(time.Time) error { return nil }

// skipCommands lets the keeper's handshake succeed.
type skipCommands struct{}

func (skipCommands) DialHook(next redis.DialHook) redis.DialHook { return next }

func (skipCommands) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(context.Context, redis.Cmder) error { return nil }
}

func (skipCommands) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(context.Context, []redis.Cmder) error { return nil }
}
