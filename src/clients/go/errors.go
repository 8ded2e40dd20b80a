package quorate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
)

var (
	// errEnded replaces io.EOF, after which a copy of the client with retries would repeat commands that had their replies.
	errEnded = errors.New("quorate: the node closed the connection; commands without a reply have not run")
	// errNoNode means that a connection has given up its failover.
	errNoNode   = errors.New("quorate: no node works")
	errFailed   = errors.New("quorate: the connection cannot continue")
	errReplaced = errors.New("quorate: another cluster has replaced that of the connection")
)

// UnknownOutcomeError means that writes were sent, and may or may not have run.
type UnknownOutcomeError struct {
	// ID is the argument for TXN STATUS, which tells whether the writes were committed. It is empty for a pipeline that takes several
	// commits, of which only the first may have run, and if a plain client has lost its connection during the COMMIT of RunTransaction.
	ID string
	// Cause is the last failure. There is no Unwrap, since libraries retry whatever wraps a network error.
	Cause error
}

func (e *UnknownOutcomeError) Error() string {
	advice := "ask TXN STATUS " + e.ID
	if e.ID == "" {
		advice = "look at the keys"
	}
	return fmt.Sprintf("quorate: the outcome is unknown (%v); %s before you repeat a write", e.Cause, advice)
}

// Is matches the error of a context that ended the call.
func (e *UnknownOutcomeError) Is(target error) bool {
	return (target == context.Canceled || target == context.DeadlineExceeded) && errors.Is(e.Cause, target)
}

// unsentError means that a pooled connection has ended before any command of this call ran.
type unsentError struct{ error }

// lostError has no Unwrap, since go-redis strips one layer from the error of a handshake, and with it the detail.
type lostError struct {
	kind   error
	detail string
}

func lost(kind error, format string, args ...any) error {
	return &lostError{kind, fmt.Sprintf(format, args...)}
}

func (e *lostError) Error() string        { return e.kind.Error() + "; " + e.detail }
func (e *lostError) Is(target error) bool { return target == e.kind }

// timeoutError is what go-redis alone returns after ReadTimeout.
func timeoutError(node net.Addr) error {
	return &net.OpError{Op: "read", Net: "tcp", Addr: node, Err: os.ErrDeadlineExceeded}
}
