package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing/iotest"

	"lunar/appliance/service/backup/destination"
)

var errFault = errors.New("the destination has failed")

// storeMutant breaks one thing that the archive relies on.
type storeMutant int

const (
	noMutant        storeMutant = iota
	unconfirmedMove             // Put reports a replacement that has not happened
	forgottenDamage             // the marks of restores are not stored
	hiddenLoss                  // a file that has vanished is still listed
)

type memoryFile struct {
	data       []byte
	unreadable bool // as with a damaged pack or a bad sector
	vanished   bool
}

// memoryStore is a destination that misbehaves. A call that hangs ends in an error too, by the timeout.
type memoryStore struct {
	destination.Store
	random    *rand.Rand
	files     map[destination.Entry]*memoryFile // without Size
	versioned bool                              // like restic; else a file is replaced in place
	versions  int
	mutant    storeMutant

	odds  int // one in so many steps fails; 0: none
	steps int // until lunard dies
}

func (s *memoryStore) fails() bool {
	s.steps--
	return s.steps < 0 || s.odds > 0 && s.random.IntN(s.odds) == 0
}

func (s *memoryStore) keys() []destination.Entry {
	return slices.SortedFunc(maps.Keys(s.files), func(a, b destination.Entry) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Version, b.Version))
	})
}

func (s *memoryStore) List(context.Context) (all []destination.Entry, err error) {
	if s.fails() {
		return nil, errFault
	}
	for _, e := range s.keys() {
		f := s.files[e]
		if e.Size = int64(len(f.data)); s.versioned {
			e.Size = -1
		}
		if !f.vanished || s.mutant == hiddenLoss {
			all = append(all, e)
		}
	}
	return all, nil
}

func (s *memoryStore) Open(_ context.Context, name, version string) (io.ReadCloser, error) {
	f := s.files[destination.Entry{Name: name, Version: version}]
	switch {
	case f == nil || f.vanished:
		return nil, fs.ErrNotExist
	case s.fails() || f.unreadable:
		part := bytes.NewReader(f.data[:s.random.IntN(len(f.data)+1)])
		return io.NopCloser(io.MultiReader(part, iotest.ErrReader(errFault))), nil
	}
	return io.NopCloser(bytes.NewReader(f.data)), nil
}

func (s *memoryStore) Put(
	_ context.Context, name string, c destination.Content, verify func(io.Reader) error,
) (string, error) {
	var data []byte
	for int64(len(data)) < c.Size() {
		chunk, err := c.Next()
		if err != nil {
			return "", err
		}
		data = append(data, chunk...)
	}
	if s.fails() {
		return "", errFault
	}
	key := destination.Entry{Name: name}
	if s.versioned {
		s.versions++
		key.Version = fmt.Sprint(s.versions)
	}
	old := s.files[key]
	if old == nil && s.fails() { // a new name or version may be left incomplete
		s.files[key] = &memoryFile{data: data[:len(data)/2]}
		return "", errFault
	}
	if old == nil {
		s.files[key] = &memoryFile{data: data}
	}
	if err := verify(bytes.NewReader(data)); err != nil {
		return "", err
	}
	if s.mutant == forgottenDamage && strings.HasSuffix(name, markSuffix) {
		delete(s.files, key)
	} else if s.mutant != unconfirmedMove {
		s.files[key] = &memoryFile{data: data}
	}
	if s.fails() {
		return "", errFault
	}
	return key.Version, nil
}

func (s *memoryStore) Delete(_ context.Context, entries []destination.Entry) error {
	for _, e := range entries {
		if s.fails() {
			return errFault
		}
		if !s.fails() { // or it reports success and does nothing
			delete(s.files, destination.Entry{Name: e.Name, Version: e.Version})
		}
	}
	return nil
}

func (s *memoryStore) Claim(context.Context, string) error { return nil }
func (s *memoryStore) Sparse() bool                        { return true }

func (s *memoryStore) Encrypts(string) bool          { return false }
func (s *memoryStore) StoredName(name string) string { return name }

// spoil lets an image's file rot or vanish, and reports whether only a read can tell.
func (s *memoryStore) spoil() (silently bool) {
	// The names of points have a random part, but begin with a time that is each one's own.
	keys := slices.DeleteFunc(s.keys(), func(e destination.Entry) bool { return pointOf(e) == "" })
	if len(keys) == 0 {
		return false
	}
	key := keys[s.random.IntN(len(keys))]
	switch f := s.files[key]; s.random.IntN(3) {
	case 0:
		f.data[s.random.IntN(len(f.data))]++
	case 1:
		f.unreadable = true
	default:
		f.vanished = true
		// Another version is taken for it.
		return slices.ContainsFunc(keys, func(e destination.Entry) bool { return e.Name == key.Name && e != key })
	}
	return true
}
