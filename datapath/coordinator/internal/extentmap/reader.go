package extentmap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// MaxReads bounds the extent maps that are read at once on a volume. Each takes a thread, and has one request at
// the disk.
const MaxReads = 64

// ShortExtents separates short reads from long reads. XFS needs about 1,200 disk reads for that many extents.
const ShortExtents = 1 << 18

// AllMapReadsAreLong lets tests treat small files as if they had more than ShortExtents.
var AllMapReadsAreLong atomic.Bool

// IsLongRead reports whether x has more than ShortExtents.
func IsLongRead(x *filesystem.ExtentMap) bool {
	return x.Extents > ShortExtents || AllMapReadsAreLong.Load()
}

// MapReadStop says which reads of extent maps may not begin.
type MapReadStop int

// The arguments of StopMapReads.
const (
	stopNoReads MapReadStop = iota
	StopLongReads
	StopAllReads
)

// errReadStopped ends a read that was stopped before it began. Its callers wait, and then try again.
var errReadStopped = errors.New("the read of the extent map was stopped")

// mapRead is a read of one extent map.
type mapRead struct {
	path    string
	long    bool
	abandon context.CancelFunc // ends the wait for the inode's writeback, but not the read itself
	begun   chan struct{}      // closed when that wait is over, and the read begins
	done    chan struct{}
	err     error // set before done is closed
}

// Users knows the open images and the clones in progress.
type Users interface {
	// KeepsMap reports whether a user of the file has had its extent map read, and still keeps the file open.
	KeepsMap(id protocol.ImageID) bool
	// HasLongWait reports whether an open image waits for a long read.
	HasLongWait() bool
}

// Reader holds the reads of extent maps that are running on a volume.
type Reader struct {
	vol   *mounted.Volume
	fs    *filesystem.Mount
	term  *term.Term
	users Users
	slots chan struct{} // a token for each read

	mu      sync.Mutex // guards the fields below; taken after NamesMu
	running map[protocol.ImageID]*mapRead
	stopped MapReadStop
	changed chan struct{} // closed and replaced when reads resume, a read ends, or an image begins a long wait

	inspections []*context.CancelCauseFunc // of running checks, which read maps too; guarded by mu

	stepsMu  sync.Mutex             // guards readEnds
	readEnds map[*mapRead]time.Time // until when each running read counts as progress
}

// NewReader returns the Reader of a volume.
func NewReader(vol *mounted.Volume, users Users) *Reader {
	return &Reader{vol: vol, fs: vol.FS, term: vol.Term, users: users, slots: make(chan struct{}, MaxReads),
		running: map[protocol.ImageID]*mapRead{}, changed: make(chan struct{})}
}

// nextChange returns a channel that the next call of announce closes.
func (reads *Reader) nextChange() <-chan struct{} {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return reads.changed
}

func (reads *Reader) announce() {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	close(reads.changed)
	reads.changed = make(chan struct{})
}

// of returns the running read of a file, or nil.
func (reads *Reader) of(id protocol.ImageID) *mapRead {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return reads.running[id]
}

// IsReading reports whether the extent map of a file is being read.
func (reads *Reader) IsReading(id protocol.ImageID) bool { return reads.of(id) != nil }

// Running counts the reads.
func (reads *Reader) Running() int {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return len(reads.running)
}

// Admits reports whether a read may begin.
func (reads *Reader) Admits(long bool) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return reads.admitsLocked(long)
}

func (reads *Reader) admitsLocked(long bool) bool {
	return reads.stopped == stopNoReads || reads.stopped == StopLongReads && !long
}

// add registers a read, unless such reads are stopped.
func (reads *Reader) add(id protocol.ImageID, read *mapRead) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	admitted := reads.admitsLocked(read.long)
	if admitted {
		reads.running[id] = read
	}
	return admitted
}

// end frees the slot of a read, and wakes its waiters.
func (reads *Reader) end(id protocol.ImageID, read *mapRead, err error) {
	reads.mu.Lock()
	delete(reads.running, id)
	reads.mu.Unlock()
	<-reads.slots
	read.err = err
	close(read.done)
	reads.announce()
}

// Await returns nil once the kernel has the extent map of f, which then stays there until f is closed. It
// returns at once for a file with few extents. Otherwise the end of ctx or of the term ends the wait, but not the read.
// The caller is a call of the term or its background work, and holds no lock and no range.
func (reads *Reader) Await(ctx context.Context, f *os.File) error {
	return reads.awaitExtentMapFor(ctx, nil, f)
}

// awaitExtentMapFor is Await for an open image, which counts its long waits. longWaits may be nil.
func (reads *Reader) awaitExtentMapFor(ctx context.Context, longWaits *atomic.Int32, f *os.File) error {
	for {
		x, err := reads.fs.OpenExtentMap(f)
		if x == nil {
			return err
		}
		if err := reads.awaitMapRead(ctx, longWaits, x); !errors.Is(err, errReadStopped) {
			return err
		}
	}
}

// awaitMapRead takes x over. It returns errReadStopped when a read that was stopped may be tried again.
func (reads *Reader) awaitMapRead(ctx context.Context, longWaits *atomic.Int32, x *filesystem.ExtentMap) (err error) {
	read, long := reads.of(x.ID), IsLongRead(x)
	if read == nil && reads.isInMemory(x) {
		x.Close()
		return nil
	}
	if longWaits != nil && long {
		longWaits.Add(1)
		defer longWaits.Add(-1)
		reads.announce()
	}
	if read == nil {
		read, err = reads.startMapRead(ctx, x)
	} else {
		x.Close()
	}
	if err == nil {
		if err = reads.AwaitEvent(ctx, read.done); err == nil {
			err = read.err
		}
	}
	if errors.Is(err, errReadStopped) { // the successor reads the map, unless the handover is called off
		resumed := func() bool { return reads.term.Ctx.Err() == nil && reads.Admits(long) }
		err = cmp.Or(reads.awaitMapState(ctx, resumed), err)
	}
	return err
}

// AwaitAll is awaitExtentMapFor for several files at once, and returns the result of each. It skips files that
// have been closed.
func (reads *Reader) AwaitAll(ctx context.Context, longWaits *atomic.Int32, files ...*os.File) []error {
	errs := make([]error, len(files))
	var all sync.WaitGroup
	for i, f := range files {
		all.Go(func() {
			if err := reads.awaitExtentMapFor(ctx, longWaits, f); !errors.Is(err, os.ErrClosed) {
				errs[i] = err
			}
		})
	}
	all.Wait()
	return errs
}

// Has reports whether an access to f would not wait for its extent map. It does not wait either.
func (reads *Reader) Has(f *os.File) bool {
	x, err := reads.fs.OpenExtentMap(f)
	if x == nil {
		return err == nil
	}
	defer x.Close()
	return reads.of(x.ID) == nil && reads.isInMemory(x)
}

// isInMemory reports whether the kernel has an extent map. The kernel often cannot tell for a busy file, so this asks
// the file's users first.
func (reads *Reader) isInMemory(x *filesystem.ExtentMap) bool {
	return reads.users.KeepsMap(x.ID) || x.InMemory()
}

// startMapRead waits for a slot and starts the read of x, or returns the read that another caller has started. It
// takes x over.
func (reads *Reader) startMapRead(ctx context.Context, x *filesystem.ExtentMap) (*mapRead, error) {
	select {
	case reads.slots <- struct{}{}:
	case <-reads.term.Ctx.Done():
		x.Close()
		return nil, term.ErrEnded
	case <-ctx.Done():
		x.Close()
		return nil, mapWaitError(ctx)
	}
	read, started, err := reads.startInSlot(x) //nolint:contextcheck // the read outlives its caller
	if !started {
		x.Close()
		<-reads.slots
	}
	return read, err
}

// startInSlot returns errReadStopped if reads are stopped. If started is set, the read owns x and the caller's slot.
func (reads *Reader) startInSlot(x *filesystem.ExtentMap) (read *mapRead, started bool, err error) {
	if read := reads.of(x.ID); read != nil {
		return read, false, nil
	}
	if err := x.Sync(); err != nil {
		return nil, false, err
	}
	reads.vol.NamesMu.Lock()
	defer reads.vol.NamesMu.Unlock()
	if read := reads.of(x.ID); read != nil {
		return read, false, nil
	}
	wanted, abandon := context.WithCancel(reads.term.Ctx)
	read = &mapRead{path: x.Path, long: IsLongRead(x), abandon: abandon}
	read.begun = make(chan struct{})
	read.done = make(chan struct{})
	if reads.term.Ctx.Err() != nil || !reads.add(x.ID, read) {
		abandon()
		return nil, false, errReadStopped
	}
	run, err := x.BeginRead(func() error {
		if read.long && x.AwaitWriteback(wanted) != nil { // a short read ends before it matters that the log is full
			return errReadStopped
		}
		close(read.begun)
		return nil
	})
	if err != nil {
		run = func() error { return err }
	}
	go func() { // unmount waits for it
		err := run()
		abandon()
		x.Close()
		reads.end(x.ID, read, err)
	}()
	return read, true, nil
}

// AwaitEvent waits until done is closed, or ctx or the term ends.
func (reads *Reader) AwaitEvent(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-reads.term.Ctx.Done():
		return term.ErrEnded
	case <-ctx.Done():
		return mapWaitError(ctx)
	}
}

// awaitMapState waits until reached returns true, or ctx or the term ends.
func (reads *Reader) awaitMapState(ctx context.Context, reached func() bool) error {
	for {
		changed := reads.nextChange()
		if reached() {
			return nil
		}
		if err := reads.AwaitEvent(ctx, changed); err != nil {
			return err
		}
	}
}

func mapWaitError(ctx context.Context) error {
	return fmt.Errorf("wait for the extent map of a fragmented image: %w: %w", unix.ETIMEDOUT, ctx.Err())
}

// stop prevents further reads, also those that still wait for a writeback, and returns the registered reads.
func (reads *Reader) stop(which MapReadStop) (running []*mapRead) {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	reads.stopped = max(reads.stopped, which)
	for _, cancel := range reads.inspections {
		(*cancel)(ErrCheckStopped)
	}
	for _, read := range reads.running {
		read.abandon()
		running = append(running, read)
	}
	return running
}

func (read *mapRead) isRunning() bool {
	select {
	case <-read.done:
		return false
	default:
		return true
	}
}

// StopMapReads prepares a planned Handover: no further read of that kind begins until ResumeMapReads. Whatever needs
// such a read waits, and all else goes on. The result is nil if there is nothing to wait for. Otherwise it is a function
// that waits for the reads that are running now, or for the end of ctx or of the term.
//
// The wait also ends as soon as an open image needs a long read. The successor has to read that map anyway, so the
// image's hosts would wait twice.
//
// A running check is stopped too, and always awaited.
func (reads *Reader) StopMapReads(which MapReadStop) (wait func(ctx context.Context) error) {
	running := reads.stop(which)
	over := func() bool {
		if reads.isInspected() {
			return false
		}
		return !slices.ContainsFunc(running, (*mapRead).isRunning) || reads.users.HasLongWait()
	}
	if over() {
		return nil
	}
	return func(ctx context.Context) error { return reads.awaitMapState(ctx, over) }
}

// ResumeMapReads undoes StopMapReads, for a handover that was called off.
func (reads *Reader) ResumeMapReads() {
	reads.mu.Lock()
	reads.stopped = stopNoReads
	reads.mu.Unlock()
	reads.announce()
}

// AwaitedMapReads names the files whose extent maps are still being read after StopMapReads, as users know them
// and sorted. It only reads memory.
func (reads *Reader) AwaitedMapReads() (paths []string) {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	if reads.stopped == stopNoReads {
		return nil
	}
	for _, read := range reads.running {
		paths = append(paths, catalog.DisplayPath(read.path))
	}
	slices.Sort(paths)
	return paths
}

// needsInterrupt waits until an abandoned read has either ended or begun, and reports whether it is running.
func (read *mapRead) needsInterrupt() bool {
	select {
	case <-read.done:
	case <-read.begun:
	}
	return read.isRunning()
}

// Interrupt ends the reads that would hold up the unmount. Only a shutdown does that, so it first commits
// everything; the next mount replays the log. No call or background work is running any more.
func (reads *Reader) Interrupt() (err error) {
	running := reads.stop(StopAllReads)
	if slices.ContainsFunc(running, (*mapRead).needsInterrupt) && !reads.term.IsDown() {
		err = errors.Join(reads.fs.Sync(), filesystem.CheckLog(reads.fs.Root()), reads.term.Shutdown())
		reads.vol.Log.Warn("file system shut down to interrupt extent map reads", "device", reads.vol.Dev.Path,
			"reads", len(running), "err", err)
	}
	for _, read := range running {
		<-read.done
	}
	return err
}
