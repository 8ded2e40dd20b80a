package quorate

import (
	"bytes"
	"strconv"
	"strings"
)

// effects says what some commands do. The values combine with |, and are ordered: x >= writing means that there is a write.
type effects uint8

const (
	handshake effects = 0
	reading   effects = 1
	blocking  effects = 2 // a read to which no timeout applies
	writing   effects = 4
)

// handshakes has the commands that go-redis sends by itself. They change no data.
var handshakes = setOf(`
	HELLO AUTH SELECT CLIENT COMMAND READONLY SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE
`)

// setOf returns the names in lower case, as go-redis has them.
func setOf(names string) map[string]bool {
	set := map[string]bool{}
	for name := range strings.FieldsSeq(strings.ToLower(names)) {
		set[name] = true
	}
	return set
}

func effectOf(name string) effects {
	switch {
	case name == "xread":
		return blocking
	case reads[name]:
		return reading
	case handshakes[name]:
		return handshake
	}
	return writing
}

// effectsOf looks at the commands that begin in the first n bytes, up to the first write. One whose name is cut off counts as a write.
func effectsOf(commands []byte, n int) (all effects) {
	for rest := commands; len(commands)-len(rest) < n && all < writing; {
		var name []byte
		name, rest = cutCommand(rest)
		all |= effectOf(strings.ToLower(string(name)))
	}
	return all
}

// isAtomic tells whether the commands are a single one, or one transaction.
func isAtomic(commands []byte) bool {
	name, rest := cutCommand(commands)
	for inMulti := bytes.EqualFold(name, []byte("multi")); inMulti && len(rest) > 0; {
		name, rest = cutCommand(rest)
		inMulti = !bytes.EqualFold(name, []byte("exec")) && !bytes.EqualFold(name, []byte("discard"))
	}
	return len(rest) == 0
}

// cutCommand returns the name of the first command, and what follows that command. Each is empty if the data ends before it.
func cutCommand(data []byte) (name, rest []byte) {
	count, rest := cutLength(data, "*")
	for i := range count {
		var size int
		if size, rest = cutLength(rest, "$"); size < 0 || size > len(rest)-2 {
			return name, nil
		}
		if i == 0 {
			name = rest[:size]
		}
		rest = rest[size+2:]
	}
	return name, rest
}

// cutLength returns -1 unless the data begins with a whole line of this kind.
func cutLength(data []byte, kind string) (int, []byte) {
	line, rest, whole := bytes.Cut(data, []byte("\r\n"))
	digits, matches := bytes.CutPrefix(line, []byte(kind))
	if length, err := strconv.Atoi(string(digits)); whole && matches && err == nil {
		return length, rest
	}
	return -1, nil
}
