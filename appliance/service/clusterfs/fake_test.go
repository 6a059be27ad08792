package clusterfs

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// fakeTree is a cluster in memory: two volumes, whose images are slices of bytes.
type fakeTree struct {
	mu     sync.Mutex // guards all
	images map[volumePath]*fakeFile
	ids    uint64
	gone   map[string]error // by volume: why it does not answer
	lanes  int
}

type fakeFile struct {
	fakeLocks
	File       // except Path and the sizes
	attributes map[string][]byte
	tree       *fakeTree
	data       []byte
	opens      int
	flushes    int
	settles    int
	commits    int                       // calls of WriteBytes
	fail       error                     // of I/O
	later      func(lane int, fn func()) // nil: I/O ends at once
}

func newFakeTree() *fakeTree {
	t := &fakeTree{images: map[volumePath]*fakeFile{}, gone: map[string]error{}, lanes: 2}
	for _, v := range t.Volumes() {
		t.add(volumePath{v.ID, ""}, NewFile{Mode: syscall.S_IFDIR | 0o755})
	}
	return t
}

func (t *fakeTree) Volumes() []Volume { return []Volume{{"v1", "Volume1"}, {"v2", "Volume2"}} }

// add creates a file. The caller holds mu or has exclusive access.
func (t *fakeTree) add(p volumePath, n NewFile) {
	t.ids++
	at := time.Unix(1_700_000_000, 0)
	t.images[p] = &fakeFile{tree: t, attributes: map[string][]byte{},
		File: File{ID: t.ids, Mode: n.Mode, UID: n.UID, GID: n.GID, Links: 1, Target: n.Target, Accessed: at, Modified: at, Changed: at}}
}

// at returns the file at p. The caller holds mu.
func (t *fakeTree) at(p volumePath) (*fakeFile, error) {
	if err := t.gone[p.volume]; err != nil {
		return nil, err
	}
	if f := t.images[p]; f != nil {
		return f, nil
	}
	return nil, fmt.Errorf("%s: %w", p.path, syscall.ENOENT)
}

func (f *fakeFile) describe(path string) File {
	out := f.File
	out.Path, out.Size, out.Used = path, int64(len(f.data)), int64(len(f.data))
	return out
}

func (t *fakeTree) List(_ context.Context, volume, folder string) (out []File, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range slices.SortedFunc(maps.Keys(t.images), func(a, b volumePath) int { return strings.Compare(a.path, b.path) }) {
		if p.volume == volume && p.path != "" && strings.TrimPrefix(path.Dir(p.path), ".") == folder {
			out = append(out, t.images[p].describe(p.path))
		}
	}
	return out, t.gone[volume]
}

func (t *fakeTree) Stat(_ context.Context, volume, path string) (File, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.at(volumePath{volume, path})
	if err != nil {
		return File{}, err
	}
	return f.describe(path), nil
}

func (t *fakeTree) Space(context.Context, string) (Space, error) { return Space{1 << 30, 1 << 29}, nil }

// Create makes an image, and the folders above it, as lunarctl does.
func (t *fakeTree) Create(ctx context.Context, volume, at string) error {
	for i, c := range at {
		if c == '/' {
			_ = t.Make(ctx, volume, at[:i], NewFile{Mode: syscall.S_IFDIR | 0o755})
		}
	}
	return t.Make(ctx, volume, at, NewFile{Mode: syscall.S_IFREG | 0o600})
}

func (t *fakeTree) Make(_ context.Context, volume, at string, n NewFile) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, err := t.at(volumePath{volume, at}); err == nil {
		return syscall.EEXIST
	}
	if _, err := t.at(volumePath{volume, strings.TrimPrefix(path.Dir(at), ".")}); err != nil {
		return err
	}
	t.add(volumePath{volume, at}, n)
	return nil
}

// unused returns the file at p, unless it or a file below it is open.
func (t *fakeTree) unused(p volumePath) (*fakeFile, error) {
	f, err := t.at(p)
	for q, g := range t.images {
		if q.volume == p.volume && (q.path == p.path || strings.HasPrefix(q.path, p.path+"/")) && g.opens > 0 {
			return nil, syscall.EBUSY
		}
	}
	return f, err
}

func (t *fakeTree) Rename(_ context.Context, volume, from, to string, replace bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, err := t.unused(volumePath{volume, from}); err != nil {
		return err
	}
	if t.images[volumePath{volume, to}] != nil && !replace {
		return syscall.EEXIST
	}
	for q, g := range maps.Clone(t.images) {
		if below, ok := strings.CutPrefix(q.path+"/", from+"/"); ok && q.volume == volume {
			delete(t.images, q)
			t.images[volumePath{volume, path.Join(to, below)}] = g
		}
	}
	return nil
}

func (t *fakeTree) Delete(_ context.Context, volume, at string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, err := t.unused(volumePath{volume, at}); err != nil {
		return err
	}
	for q := range t.images {
		if q.volume == volume && strings.HasPrefix(q.path, at+"/") {
			return syscall.ENOTEMPTY
		}
	}
	delete(t.images, volumePath{volume, at})
	return nil
}

// withID returns the file at p if it has that ID. The caller holds mu.
func (t *fakeTree) withID(p volumePath, id uint64) (*fakeFile, error) {
	f, err := t.at(p)
	if err == nil && id != 0 && id != f.ID {
		return nil, syscall.ENOENT
	}
	return f, err
}

func (t *fakeTree) Change(_ context.Context, volume, path string, id uint64, c Change) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.withID(volumePath{volume, path}, id)
	if err != nil {
		return err
	}
	if c.Mode != nil {
		f.Mode = f.Mode&syscall.S_IFMT | *c.Mode
	}
	if c.UID != nil {
		f.UID = *c.UID
	}
	if c.GID != nil {
		f.GID = *c.GID
	}
	if c.Accessed != nil {
		f.Accessed = *c.Accessed
	}
	if c.Modified != nil {
		f.Modified = *c.Modified
	}
	return nil
}

func (t *fakeTree) Attribute(_ context.Context, volume, path, name string) ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.at(volumePath{volume, path})
	if err != nil {
		return nil, err
	}
	value, ok := f.attributes[name]
	if !ok {
		return nil, syscall.ENODATA
	}
	return value, nil
}

func (t *fakeTree) Attributes(_ context.Context, volume, path string) ([]string, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.at(volumePath{volume, path})
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(f.attributes)), nil
}

func (t *fakeTree) SetAttribute(_ context.Context, volume, path string, id uint64, a Attribute) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.withID(volumePath{volume, path}, id)
	if err != nil {
		return err
	}
	_, has := f.attributes[a.Name]
	switch {
	case has && a.Create:
		return syscall.EEXIST
	case !has && (a.Exists || a.Remove):
		return syscall.ENODATA
	case a.Remove:
		delete(f.attributes, a.Name)
	default:
		f.attributes[a.Name] = slices.Clone(a.Value)
	}
	return nil
}

func (t *fakeTree) Resize(_ context.Context, volume, path string, size int64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.at(volumePath{volume, path})
	switch {
	case err != nil:
		return err
	case size < int64(len(f.data)) && f.opens > 0:
		return syscall.EBUSY
	case size < int64(len(f.data)):
		f.data = f.data[:size]
	default:
		f.data = append(f.data, make([]byte, size-int64(len(f.data)))...)
	}
	return nil
}

func (t *fakeTree) Open(_ context.Context, volume, path string) (Image, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, err := t.at(volumePath{volume, path})
	if err != nil {
		return nil, err
	}
	f.opens++
	return f, nil
}

func (f *fakeFile) Close(context.Context) error {
	f.tree.mu.Lock()
	defer f.tree.mu.Unlock()
	f.opens--
	return nil
}

func (f *fakeFile) Size() int64 {
	f.tree.mu.Lock()
	defer f.tree.mu.Unlock()
	return int64(len(f.data))
}

func (f *fakeFile) Settle(lane int, done func(error)) {
	f.io(lane, 0, 0, done, func([]byte) { f.settles++ })
}

func (f *fakeFile) WriteBytes(_ int, p []byte, off int64, done func(error)) {
	f.tree.mu.Lock()
	if beyond := off + int64(len(p)) - int64(len(f.data)); beyond > 0 && f.fail == nil {
		f.data = append(f.data, make([]byte, beyond)...)
	}
	if f.fail == nil {
		copy(f.data[off:], p)
		f.commits++
	}
	err := f.fail
	f.tree.mu.Unlock()
	done(err)
}

// io enforces a volume's rules: whole sectors inside the image, or a read of its partial last one.
func (f *fakeFile) io(lane int, off, n int64, done func(error), fn func(p []byte)) {
	f.tree.mu.Lock()
	err := f.fail
	switch {
	case err != nil:
	case (off|n)%sector != 0, off < 0, off+n > roundUp(int64(len(f.data))):
		err = fmt.Errorf("%d bytes at %d: %w", n, off, syscall.EINVAL)
	default:
		fn(f.data[off:min(off+n, int64(len(f.data)))])
	}
	later := f.later
	f.tree.mu.Unlock()
	if later != nil {
		later(lane, func() { done(err) })
		return
	}
	done(err)
}

func (f *fakeFile) ReadCached(lane int, p []byte, off int64, _ bool, done func(error)) {
	f.io(lane, off, int64(len(p)), done, func(q []byte) { clear(p[copy(p, q):]) })
}

func (f *fakeFile) Write(lane int, p []byte, off int64, _ bool, done func(error)) {
	f.io(lane, off, int64(len(p)), done, func(q []byte) { copy(q, p) })
}

func (f *fakeFile) Unmap(lane int, off, n int64, done func(error)) {
	f.io(lane, off, n, done, func(q []byte) { clear(q) })
}

func (f *fakeFile) Flush(lane int, done func(error)) {
	f.io(lane, 0, 0, done, func([]byte) { f.flushes++ })
}

// MappedAt reports each all-zero block of 4,096 bytes as a hole.
func (f *fakeFile) MappedAt(off int64) (bool, int64) {
	f.tree.mu.Lock()
	defer f.tree.mu.Unlock()
	const block = 4096
	low := off / block * block
	high := min(low+block, int64(len(f.data)))
	return slices.ContainsFunc(f.data[low:high], func(b byte) bool { return b != 0 }), high - off
}

// fakePool counts the buffers in use.
type fakePool struct {
	mu    sync.Mutex // guards what follows
	out   int
	limit int // 0: no bound
}

func (p *fakePool) Get(n int) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.limit > 0 && p.out >= p.limit {
		return nil
	}
	p.out++
	return make([]byte, n)
}

// Put overwrites the buffer, as its next user would.
func (p *fakePool) Put(b []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range b {
		b[i] = 0xdb
	}
	p.out--
}

func (p *fakePool) inUse() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.out
}

// fakeLanes runs what is posted, each lane in order on a goroutine of its own.
func fakeLanes(t *testing.T, n int) func(int, func()) error {
	lanes := make([]chan func(), n)
	var all sync.WaitGroup
	for i := range lanes {
		lanes[i] = make(chan func(), 1024)
		all.Go(func() {
			for fn := range lanes[i] {
				fn()
			}
		})
	}
	t.Cleanup(func() {
		for _, lane := range lanes {
			close(lane)
		}
		all.Wait()
	})
	return func(lane int, fn func()) error { lanes[lane] <- fn; return nil }
}

// fakeWatch polls each descriptor on its own goroutine.
func fakeWatch(t *testing.T, post func(int, func()) error) func(int, int, func()) (func(func()), error) {
	var all sync.WaitGroup
	t.Cleanup(all.Wait)
	return func(lane, fd int, ready func()) (func(func()), error) {
		end := make(chan func(), 1)
		all.Go(func() {
			for {
				select {
				case stopped := <-end:
					_ = post(lane, stopped)
					return
				default:
				}
				input := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
				if n, err := unix.Poll(input, 1); n > 0 && err == nil {
					read := make(chan struct{})
					_ = post(lane, func() { ready(); close(read) })
					<-read
				}
			}
		})
		return func(stopped func()) { end <- stopped }, nil
	}
}
