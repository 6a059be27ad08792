package protocol

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// ErrForgotten answers the retry of a change whose record is gone. It is not made again.
var ErrForgotten = fmt.Errorf("whether the change took effect is unknown: check the result before you retry: %w",
	unix.ECONNABORTED)

// ErrAbandoned is the cause with which a call's context ends when the call must not arrive any
// more: its initiator may have written the same blocks through another node.
var ErrAbandoned = errors.New("the initiator has aborted the command")

// A numbered Key is keyMark, six random bytes that name its KeySource, and a 48-bit serial number.
const (
	keyMark   = "LKy1"
	sourceLen = 10
)

func (k Key) numbered() bool        { return string(k[:len(keyMark)]) == keyMark }
func (k Key) sameSource(o Key) bool { return bytes.Equal(k[:sourceLen], o[:sourceLen]) }
func (k Key) after(o Key) bool      { return bytes.Compare(k[:], o[:]) > 0 }

// KeySource makes keys in ascending order. It is safe for concurrent use.
type KeySource struct {
	prefix Key
	serial atomic.Uint64
}

// NewKeySource returns a source with a random name.
func NewKeySource() *KeySource {
	s := &KeySource{prefix: NewKey()}
	copy(s.prefix[:], keyMark)
	return s
}

// Next returns a key that is greater than all before it.
func (s *KeySource) Next() (k Key) {
	binary.BigEndian.PutUint64(k[8:], s.serial.Add(1))
	copy(k[:sourceLen], s.prefix[:])
	return k
}

// maxSources bounds the sources for which DoneKeys remembers the greatest dropped key.
const maxSources = 64

// DoneKeys records the numbered keys of the latest changes that succeeded. Of each source it also
// keeps the greatest key that it dropped, to tell "never done" from "not known any more".
type DoneKeys struct {
	Limit   int   // of keys that are kept
	keys    []Key // oldest first
	dropped []Key // one per source, least recently changed first
}

// Add records a key, and reports whether it is one that can be recorded.
func (d *DoneKeys) Add(k Key) bool {
	if !k.numbered() {
		return false
	}
	for d.keys = append(d.keys, k); len(d.keys) > d.Limit; d.keys = d.keys[1:] {
		d.drop(d.keys[0])
	}
	return true
}

func (d *DoneKeys) drop(k Key) {
	if i := slices.IndexFunc(d.dropped, k.sameSource); i >= 0 {
		if d.dropped[i].after(k) {
			k = d.dropped[i]
		}
		d.dropped = slices.Delete(d.dropped, i, i+1)
	}
	d.dropped = append(d.dropped[max(0, len(d.dropped)+1-maxSources):], k)
}

// Done reports whether the key was recorded. It returns ErrForgotten when it may have been.
func (d *DoneKeys) Done(k Key) (bool, error) {
	if slices.Contains(d.keys, k) {
		return true, nil
	}
	if i := slices.IndexFunc(d.dropped, k.sameSource); i >= 0 && !k.after(d.dropped[i]) {
		return false, ErrForgotten
	}
	return false, nil
}

// Encode returns the number of dropped keys in one byte, those keys, and then the kept ones.
func (d *DoneKeys) Encode() []byte {
	out := []byte{byte(len(d.dropped))}
	for _, k := range slices.Concat(d.dropped, d.keys) {
		out = append(out, k[:]...)
	}
	return out
}

// Load adds what Encode returned. It ignores an incomplete key at the end.
func (d *DoneKeys) Load(p []byte) {
	const size = len(Key{})
	for i := 0; 1+(i+1)*size <= len(p); i++ {
		if k := Key(p[1+i*size:]); i < int(p[0]) {
			d.drop(k)
		} else {
			d.Add(k)
		}
	}
}
