package chain

import (
	"maps"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// sharedFile is closed when its last user releases it.
type sharedFile struct {
	*os.File
	users atomic.Int32
	warm  atomic.Bool // the kernel has its extent map, and keeps that while the file is open
}

func newSharedFile(f *os.File) *sharedFile { return (&sharedFile{File: f}).retain() }

// retain adds a user. The caller is one.
func (f *sharedFile) retain() *sharedFile {
	f.users.Add(1)
	return f
}

// tryRetain adds a user, unless the file has been closed.
func (f *sharedFile) tryRetain() bool { return f.addIfAbove(0, 1) }

// tryRelease removes a user, unless that would close the file.
func (f *sharedFile) tryRelease() bool { return f.addIfAbove(1, -1) }

func (f *sharedFile) addIfAbove(floor, delta int32) bool {
	for n := f.users.Load(); n > floor; n = f.users.Load() {
		if f.users.CompareAndSwap(n, n+delta) {
			return true
		}
	}
	return false
}

func (f *sharedFile) release() {
	if f.users.Add(-1) == 0 {
		_ = f.Close()
	}
}

// layerFiles lets all readers of a chain share one descriptor for each layer. It keeps no file open by itself.
type layerFiles struct {
	mu      sync.Mutex            // guards byFirst; taken after chain.mu
	byFirst map[int64]*sharedFile // a merge keeps the older layer's file and its first number
}

// openReaders returns new readers of the layers. The caller releases them.
func (ch *chain) openReaders(layers []layer) (readers []*layerReader, err error) {
	files := &ch.files
	files.mu.Lock()
	defer files.mu.Unlock()
	if files.byFirst == nil {
		files.byFirst = map[int64]*sharedFile{}
	}
	maps.DeleteFunc(files.byFirst, func(_ int64, f *sharedFile) bool { return f.users.Load() == 0 })
	for _, l := range layers {
		file := files.byFirst[l.first]
		if file == nil || !file.tryRetain() {
			f, err := ch.store.fs.Open(ch.pathOf(l.name()), unix.O_RDONLY|unix.O_DIRECT, 0)
			if err != nil {
				releaseAll(readers)
				return nil, err
			}
			file = newSharedFile(f)
			files.byFirst[l.first] = file
		}
		if l.active() { // its Writer has made it
			file.warm.Store(true)
		}
		reader := ch.newReader(l, file)
		readers = append(readers, reader)
	}
	return readers, nil
}

func releaseAll(layers []*layerReader) {
	for _, l := range layers {
		l.file.release()
	}
}
