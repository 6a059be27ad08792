package slot

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// The variables of the loader's environment block. Others in it are kept.
const (
	varDefault = "lunar_default" // the slot that is booted by default
	varTry     = "lunar_try"     // the slot on trial, empty for none
	varLeft    = "lunar_left"    // boots left for that slot
	varFailed  = "lunar_failed"  // the slot whose trial failed
	varVersion = "lunar_"        // plus a slot's name: its version, empty if incomplete
)

// The offset of GRUB's environment block in its partition, its size, and the part that is written
// atomically. GRUB writes only to files, so images/build places a file at this offset.
const (
	blockOffset = 32 << 10
	blockSize   = 1024
	sectorSize  = 512
	blockHead   = "# GRUB Environment Block\n"
)

// ErrEnvironment means that the loader's environment block is damaged.
var ErrEnvironment = errors.New("the loader's environment block is damaged")

// grubEnv holds the loader's variables in order.
type grubEnv struct{ names, values []string }

// parseEnvironment reads a block of blockSize bytes.
func parseEnvironment(block []byte) (*grubEnv, error) {
	if len(block) != blockSize || !bytes.HasPrefix(block, []byte(blockHead)) {
		return nil, fmt.Errorf("%w: it does not begin with %q", ErrEnvironment, strings.TrimSpace(blockHead))
	}
	e := &grubEnv{}
	for rest := block[len(blockHead):]; len(rest) > 0 && rest[0] != '#'; {
		name, value, length := parseVariable(rest)
		if length == 0 {
			return nil, fmt.Errorf("%w: byte %d", ErrEnvironment, blockSize-len(rest))
		}
		e.set(name, value)
		rest = rest[length:]
	}
	return e, nil
}

// parseVariable parses NAME=VALUE and a newline. A backslash escapes the next byte. The length is 0
// if the line is malformed.
func parseVariable(line []byte) (name, value string, length int) {
	at := bytes.IndexByte(line, '=')
	if at <= 0 || bytes.ContainsAny(line[:at], "\n#\x00") {
		return "", "", 0
	}
	var text []byte
	for i := at + 1; i < len(line); i++ {
		switch {
		case line[i] == '\n':
			return string(line[:at]), string(text), i + 1
		case line[i] == '\\' && i+1 < len(line):
			i++
		}
		text = append(text, line[i])
	}
	return "", "", 0
}

var escape = strings.NewReplacer("\\", "\\\\", "\n", "\\\n")

// block writes the variables into a block. They have to fit into its first sector.
func (e *grubEnv) block() ([]byte, error) {
	var b bytes.Buffer
	b.WriteString(blockHead)
	for i, name := range e.names {
		b.WriteString(name + "=" + escape.Replace(e.values[i]) + "\n")
	}
	if b.Len() > sectorSize {
		return nil, fmt.Errorf("the loader's variables take %d bytes, but the limit is %d: shorten lunar_append",
			b.Len(), sectorSize)
	}
	return append(b.Bytes(), bytes.Repeat([]byte("#"), blockSize-b.Len())...), nil
}

func (e *grubEnv) get(name string) string {
	for i, n := range e.names {
		if n == name {
			return e.values[i]
		}
	}
	return ""
}

func (e *grubEnv) set(name, value string) {
	for i, n := range e.names {
		if n == name {
			e.values[i] = value
			return
		}
	}
	e.names, e.values = append(e.names, name), append(e.values, value)
}

// triesLeft returns the boots left in the trial. An invalid count is 0, as it is for the loader.
func (e *grubEnv) triesLeft() int {
	n, err := strconv.Atoi(e.get(varLeft))
	if err != nil || n < 0 {
		return 0
	}
	return n
}

// setTrial puts a slot on trial. The empty name ends the trial.
func (e *grubEnv) setTrial(name string, left int) {
	e.set(varTry, name)
	e.set(varLeft, strconv.Itoa(left))
}

func (e *grubEnv) version(slot string) string { return e.get(varVersion + slot) }

func (e *grubEnv) setVersion(slot, version string) { e.set(varVersion+slot, version) }
