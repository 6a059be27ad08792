package backup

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
	"path"
	"slices"
	"strings"
	"testing/iotest"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

var (
	errFault = errors.New("the destination has failed")
	errStall = api.Errorf(api.Busy, "the destination has made no progress") // how a call ends that hangs
	errFull  = api.Errorf(api.Full, "the destination is full")
)

// storeKind is the real store that a simulated one behaves like.
type storeKind int

const (
	likeFolder storeKind = iota // writes NAME.part, and renames it
	likeRclone                  // writes a new name in place
	likeRestic                  // adds versions, and lists no sizes
)

// storeMutant breaks a promise of destination.Store.
type storeMutant int

const (
	noMutant        storeMutant = iota
	unconfirmedMove             // Put reports a replacement that has not happened
	forgottenDamage             // the marks of restores are not stored
	hiddenLoss                  // a file that has vanished is still listed
)

// simFile is never changed, only replaced.
type simFile struct {
	data       []byte
	unreadable bool // as with a damaged pack or a bad sector
	vanished   bool
	spoilt     bool // in any way
	torn       bool
}

// simDisk is what a destination holds.
type simDisk struct {
	kind       storeKind
	mutant     storeMutant
	files      map[destination.Entry]*simFile // without Size
	versions   int
	capacity   int // bytes; 0: no limit
	appendOnly bool
}

func (d *simDisk) keys() []destination.Entry {
	return slices.SortedFunc(maps.Keys(d.files), func(a, b destination.Entry) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Version, b.Version))
	})
}

// used counts whole sectors, so that the digits of a checksum do not matter.
func (d *simDisk) used() (sum int) {
	for _, f := range d.files {
		sum += (len(f.data) + 511) &^ 511
	}
	return sum
}

// spoil lets a file rot or vanish, and returns its name and whether only a read can tell.
func (d *simDisk) spoil(random *rand.Rand) (name string, silently bool) {
	keys := slices.DeleteFunc(d.keys(), func(e destination.Entry) bool {
		f := d.files[e]
		return len(f.data) == 0 || f.spoilt || strings.Contains(e.Name, ".damaged") || strings.Contains(e.Name, "/pin-") ||
			strings.Contains(e.Name, "/catalog-") && random.IntN(4) > 0
	})
	if len(keys) == 0 {
		return "", false
	}
	key := keys[random.IntN(len(keys))]
	f := &simFile{data: slices.Clone(d.files[key].data), spoilt: true}
	switch d.files[key] = f; random.IntN(3) {
	case 0:
		f.data[random.IntN(len(f.data))]++
	case 1:
		f.unreadable = !strings.Contains(key.Name, "/catalog-") // else nothing works until it is moved away
		f.vanished = !f.unreadable
	default:
		f.vanished = true
	}
	standsIn := func(e destination.Entry) bool { return e.Name == key.Name && e != key }
	return key.Name, !f.vanished || strings.Contains(key.Name, "/catalog-") || slices.ContainsFunc(d.keys(), standsIn)
}

// simFaults decides the fate of each step of one command.
type simFaults struct {
	random *rand.Rand
	odds   int // one in so many steps goes wrong; 0: none
	dies   int // lunard dies before this step; 0: never
	steps  int
	pause  func() // lets another cluster take a step; may be nil
}

func (f *simFaults) none() bool { return f.odds == 0 && f.dies == 0 }
func (f *simFaults) dead() bool { return f.dies > 0 && f.steps >= f.dies }

func (f *simFaults) step() error {
	switch f.steps++; {
	case f.dead():
		return errFault
	case f.odds == 0 || f.random.IntN(f.odds) > 0:
		return nil
	case f.random.IntN(3) == 0:
		return errStall
	}
	return errFault
}

// simStore is one command's access to a simDisk, which misbehaves.
type simStore struct {
	destination.Store
	*simDisk
	faults *simFaults

	stalled string              // no read of this file ends
	read    []destination.Entry // what was opened, but for catalogs
	opened  map[string]bool     // by name
	met     map[*simFile]bool   // the files that were read to their end, or to their failure
}

func newSimStore(d *simDisk, f *simFaults) *simStore {
	return &simStore{simDisk: d, faults: f, opened: map[string]bool{}, met: map[*simFile]bool{}}
}

func (s *simStore) step() error {
	if s.faults.pause != nil {
		s.faults.pause()
	}
	return s.faults.step()
}

func (s *simStore) List(context.Context) (all []destination.Entry, err error) {
	if err := s.step(); err != nil {
		return nil, err
	}
	for _, e := range s.keys() {
		f := s.files[e]
		if e.Size = int64(len(f.data)); s.kind == likeRestic {
			e.Size = -1
		}
		if !f.vanished || s.mutant == hiddenLoss {
			all = append(all, e)
		}
	}
	if f := s.faults; f.odds > 0 && len(all) > 0 && f.random.IntN(f.odds) < 3 {
		if i := f.random.IntN(len(all)); strings.Contains(all[i].Name, ".qcow2") {
			all = slices.Delete(all, i, i+1) // it reports success, and omits a file
		}
	}
	return all, nil
}

func (s *simStore) Open(_ context.Context, name, version string) (io.ReadCloser, error) {
	f := s.files[destination.Entry{Name: name, Version: version}]
	if s.opened[name] = true; !strings.Contains(name, "/catalog-") {
		s.read = append(s.read, destination.Entry{Name: name, Version: version})
	}
	err := s.faults.step()
	switch {
	case s.stalled != "" && name == s.stalled:
		return nil, errStall
	case f == nil || f.vanished:
		return nil, cmp.Or(err, fs.ErrNotExist)
	case f.unreadable:
		return io.NopCloser(iotest.ErrReader(errFault)), nil
	case err != nil:
		part := bytes.NewReader(f.data[:s.faults.random.IntN(len(f.data)+1)])
		return io.NopCloser(io.MultiReader(part, iotest.ErrReader(err))), nil
	}
	r := bytes.NewReader(f.data)
	return closingReader{r, func() { s.met[f] = s.met[f] || r.Len() == 0 }}, nil
}

type closingReader struct {
	io.Reader
	done func()
}

func (r closingReader) Close() error { r.done(); return nil }

func (s *simStore) Put(
	_ context.Context, name string, c destination.Content, verify func(io.Reader) error,
) (string, error) {
	data := make([]byte, 0, c.Size())
	for int64(len(data)) < c.Size() {
		chunk, err := c.Next()
		if err != nil {
			return "", err
		}
		data = append(data, chunk...)
	}
	if err := s.step(); err != nil {
		return "", err
	}
	key := destination.Entry{Name: name}
	if s.kind == likeRestic {
		s.versions++
		key.Version = fmt.Sprintf("%08d", s.versions)
	}
	first := key
	if old := s.files[key]; s.kind == likeFolder || old != nil && !old.vanished {
		first.Version = ".part"
	}
	if err := s.write(first, data); err != nil {
		return "", err
	}
	if err := verify(bytes.NewReader(s.files[first].data)); err != nil {
		return "", err
	}
	if err := s.step(); err != nil {
		return "", err
	}
	if f := s.files[first]; f == nil { // another cluster has taken it
		return "", errFault
	} else if first != key {
		if delete(s.files, first); s.mutant != unconfirmedMove || s.files[key] == nil {
			s.files[key] = f
		}
	}
	if s.mutant == forgottenDamage && path.Ext(name) == ".damaged" {
		delete(s.files, key)
	}
	return key.Version, s.faults.step()
}

// write may store only a part, and may not tell.
func (s *simStore) write(key destination.Entry, data []byte) error {
	delete(s.files, key)
	length, err := len(data), s.faults.step()
	if err != nil {
		data = data[:s.faults.random.IntN(2)*len(data)/2]
		if !s.faults.dead() && s.faults.random.IntN(2) == 0 {
			err = nil
		}
	}
	if room := max(0, s.capacity-s.used()); s.capacity > 0 && len(data) > room {
		if data, err = data[:room], errFull; s.kind == likeRestic {
			return err
		}
	}
	s.files[key] = &simFile{data: data, torn: len(data) < length}
	return err
}

func (s *simStore) Delete(_ context.Context, entries []destination.Entry) error {
	for _, e := range entries {
		if err := s.step(); err != nil {
			return err
		}
		if s.appendOnly && s.kind != likeRestic { // which says nothing of it
			return fs.ErrPermission
		}
		if !s.appendOnly && s.faults.step() == nil { // or it reports success and does nothing
			delete(s.files, destination.Entry{Name: e.Name, Version: e.Version})
		}
	}
	return nil
}

// Claim takes no lock, which not every destination has.
func (s *simStore) Claim(context.Context, string) error { return s.faults.step() }
func (s *simStore) Sparse() bool                        { return s.kind != likeRclone }
func (s *simStore) Encrypts(string) bool                { return false }
func (s *simStore) StoredName(name string) string       { return name }
