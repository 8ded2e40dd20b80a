package quorate

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
)

// The limits of docs/resumable.md.
const (
	piece   = 512 << 10
	maxKept = 1 << 20
	silence = 3 * time.Second
	pause   = 100 * time.Millisecond

	defaultReadTimeout = 5 * time.Second
	quickGreeting      = 250 * time.Millisecond
	forgetAfter        = 10 * time.Minute
)

type frame struct {
	kind        string
	consumed    int
	more        bool
	state, data []byte
}

func appendMessage(to []byte, name string, args ...[]byte) []byte {
	to = append(strconv.AppendInt(append(to, '*'), int64(1+len(args)), 10), "\r\n"...)
	to = appendBulk(to, []byte(name))
	for _, arg := range args {
		to = appendBulk(to, arg)
	}
	return to
}

func appendBulk(to, arg []byte) []byte {
	to = append(strconv.AppendInt(append(to, '$'), int64(len(arg)), 10), "\r\n"...)
	return append(append(to, arg...), "\r\n"...)
}

// appendResume appends all that precedes the last piece of a step at a new node, and returns that piece, too.
func appendResume(to []byte, session string, number uint64, state, sent []byte) (message, last []byte) {
	to = appendMessage(to, "RESUME", []byte(session), strconv.AppendUint(nil, number, 10), state)
	to = appendMessage(to, "PART", nil) // makes the node refuse a bare BEGIN
	for ; len(sent) > piece; sent = sent[piece:] {
		to = appendMessage(to, "PART", sent[:piece])
	}
	return to, sent
}

// refusal is a line other than a status.
type refusal string

func (r refusal) Error() string { return fmt.Sprintf("the node replied %q", string(r)) }

// passes tells whether the line comes from a node that may serve later.
func (r refusal) passes() bool {
	code, _, _ := strings.Cut(string(r), " ")
	return code == "-CLUSTERDOWN" || code == "-LOADING" || code == "-TRYAGAIN"
}

// readLine returns the text of a status line.
func readLine(r *bufio.Reader) (string, error) {
	line, err := r.ReadSlice('\n')
	if err != nil {
		return "", err
	}
	line = bytes.TrimSpace(line)
	if len(line) < 2 || line[0] != '+' {
		return "", refusal(line)
	}
	return string(line[1:]), nil
}

func readFrame(r *bufio.Reader) (frame, error) {
	line, err := readLine(r)
	if err != nil {
		return frame{}, err
	}
	kind, rest, _ := strings.Cut(line, " ")
	var numbers [4]int
	for i := range numbers {
		var word string
		word, rest, _ = strings.Cut(rest, " ")
		number, err := strconv.ParseUint(word, 10, 31)
		if err != nil {
			return frame{}, fmt.Errorf("the node sent the invalid frame %q", line)
		}
		numbers[i] = int(number)
	}
	f := frame{kind, numbers[0], numbers[1] == 1, make([]byte, numbers[2]), make([]byte, numbers[3])}
	if _, err = io.ReadFull(r, f.state); err == nil {
		_, err = io.ReadFull(r, f.data)
	}
	return f, err
}
