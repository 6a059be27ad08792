package coordinator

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
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// XFS needs seconds or minutes to read the extent map of a fragmented file, and locks the inode meanwhile: see
// filesystem.ExtentMap. MapBeforeUse: that read runs on a goroutine of its own, and whoever needs the map waits for it
// with no lock and no range held. A read begins only under NamesMu. So a caller that holds NamesMu and finds no read
// of a file can link, rename or remove that file without blocking.

// maxMapReads bounds the extent maps that are read at once on a volume. Each takes a thread, and has one request at
// the disk.
const maxMapReads = 64

// shortMapExtents separates short reads from long reads. XFS needs about 1,200 disk reads for that many extents.
const shortMapExtents = 1 << 18

// AllMapReadsAreLong lets tests treat small files as if they had more than shortMapExtents.
var AllMapReadsAreLong atomic.Bool

func isLongRead(x *filesystem.ExtentMap) bool {
	return x.Extents > shortMapExtents || AllMapReadsAreLong.Load()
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

// mapReads holds the reads of extent maps that are running.
type mapReads struct {
	slots chan struct{} // a token for each read

	mu      sync.Mutex // guards the fields below; taken after NamesMu
	running map[protocol.ImageID]*mapRead
	stopped MapReadStop
	changed chan struct{} // closed and replaced when reads resume, a read ends, or an image begins a long wait

	inspections []*context.CancelCauseFunc // of running checks, which read maps too; guarded by mu

	stepsMu  sync.Mutex             // guards readEnds
	readEnds map[*mapRead]time.Time // until when each running read counts as progress
}

func (reads *mapReads) init() {
	reads.slots = make(chan struct{}, maxMapReads)
	reads.running = map[protocol.ImageID]*mapRead{}
	reads.changed = make(chan struct{})
}

// nextChange returns a channel that the next call of announce closes.
func (reads *mapReads) nextChange() <-chan struct{} {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return reads.changed
}

func (reads *mapReads) announce() {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	close(reads.changed)
	reads.changed = make(chan struct{})
}

// of returns the running read of a file, or nil.
func (reads *mapReads) of(id protocol.ImageID) *mapRead {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return reads.running[id]
}

// idle reports whether no read is running.
func (reads *mapReads) idle() bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return len(reads.running) == 0
}

// admits reports whether a read may begin.
func (reads *mapReads) admits(long bool) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return reads.admitsLocked(long)
}

func (reads *mapReads) admitsLocked(long bool) bool {
	return reads.stopped == stopNoReads || reads.stopped == StopLongReads && !long
}

// add registers a read, unless such reads are stopped.
func (reads *mapReads) add(id protocol.ImageID, read *mapRead) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	admitted := reads.admitsLocked(read.long)
	if admitted {
		reads.running[id] = read
	}
	return admitted
}

// end frees the slot of a read, and wakes its waiters.
func (reads *mapReads) end(id protocol.ImageID, read *mapRead, err error) {
	reads.mu.Lock()
	delete(reads.running, id)
	reads.mu.Unlock()
	<-reads.slots
	read.err = err
	close(read.done)
	reads.announce()
}

// awaitExtentMap returns nil once the kernel has the extent map of f, which then stays there until f is closed. It
// returns at once for a file with few extents. Otherwise the end of ctx or of the term ends the wait, but not the read.
// The caller is a call of the term or its background work, and holds no lock and no range.
func (c *Coordinator) awaitExtentMap(ctx context.Context, f *os.File) error {
	return c.awaitExtentMapFor(ctx, nil, f)
}

// awaitExtentMapFor is awaitExtentMap on behalf of an open image, which may be nil.
func (c *Coordinator) awaitExtentMapFor(ctx context.Context, im *image, f *os.File) error {
	for {
		x, err := c.fs.OpenExtentMap(f)
		if x == nil {
			return err
		}
		if err := c.awaitMapRead(ctx, im, x); !errors.Is(err, errReadStopped) {
			return err
		}
	}
}

// awaitMapRead takes x over. It returns errReadStopped when a read that was stopped may be tried again.
func (c *Coordinator) awaitMapRead(ctx context.Context, im *image, x *filesystem.ExtentMap) (err error) {
	read, long := c.maps.of(x.ID), isLongRead(x)
	if read == nil && c.isInMemory(x) {
		x.Close()
		return nil
	}
	if im != nil && long {
		im.longWaits.Add(1)
		defer im.longWaits.Add(-1)
		c.maps.announce()
	}
	if read == nil {
		read, err = c.startMapRead(ctx, x)
	} else {
		x.Close()
	}
	if err == nil {
		if err = c.awaitMapEvent(ctx, read.done); err == nil {
			err = read.err
		}
	}
	if errors.Is(err, errReadStopped) { // the successor reads the map, unless the handover is called off
		err = cmp.Or(c.awaitMapState(ctx, func() bool { return c.term.Ctx.Err() == nil && c.maps.admits(long) }), err)
	}
	return err
}

// awaitExtentMaps is awaitExtentMapFor for several files at once, and returns the result of each. It skips files that
// have been closed.
func (c *Coordinator) awaitExtentMaps(ctx context.Context, im *image, files ...*os.File) []error {
	errs := make([]error, len(files))
	var all sync.WaitGroup
	for i, f := range files {
		all.Go(func() {
			if err := c.awaitExtentMapFor(ctx, im, f); !errors.Is(err, os.ErrClosed) {
				errs[i] = err
			}
		})
	}
	all.Wait()
	return errs
}

// hasExtentMap reports whether an access to f would not wait for its extent map. It does not wait either.
func (c *Coordinator) hasExtentMap(f *os.File) bool {
	x, err := c.fs.OpenExtentMap(f)
	if x == nil {
		return err == nil
	}
	defer x.Close()
	return c.maps.of(x.ID) == nil && c.isInMemory(x)
}

// isInMemory reports whether the kernel has an extent map. The kernel often cannot tell for a busy file, so this asks
// the file's users first.
func (c *Coordinator) isInMemory(x *filesystem.ExtentMap) bool {
	if im := c.images.find(x.ID); im != nil && !im.cold.Load() {
		return true
	}
	isWarm := func(k *liveClone) bool { return k != nil && k.warm.Load() }
	return isWarm(c.clones.into(x.ID)) || slices.ContainsFunc(c.clones.of(x.ID).all, isWarm) || x.InMemory()
}

// startMapRead waits for a slot and starts the read of x, or returns the read that another caller has started. It
// takes x over.
func (c *Coordinator) startMapRead(ctx context.Context, x *filesystem.ExtentMap) (*mapRead, error) {
	select {
	case c.maps.slots <- struct{}{}:
	case <-c.term.Ctx.Done():
		x.Close()
		return nil, term.ErrEnded
	case <-ctx.Done():
		x.Close()
		return nil, mapWaitError(ctx)
	}
	read, started, err := c.startInSlot(x) //nolint:contextcheck // the read outlives its caller
	if !started {
		x.Close()
		<-c.maps.slots
	}
	return read, err
}

// startInSlot returns errReadStopped if reads are stopped. If started is set, the read owns x and the caller's slot.
func (c *Coordinator) startInSlot(x *filesystem.ExtentMap) (read *mapRead, started bool, err error) {
	if read := c.maps.of(x.ID); read != nil {
		return read, false, nil
	}
	if err := x.Sync(); err != nil {
		return nil, false, err
	}
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	if read := c.maps.of(x.ID); read != nil {
		return read, false, nil
	}
	wanted, abandon := context.WithCancel(c.term.Ctx)
	read = &mapRead{path: x.Path, long: isLongRead(x), abandon: abandon}
	read.begun = make(chan struct{})
	read.done = make(chan struct{})
	if c.term.Ctx.Err() != nil || !c.maps.add(x.ID, read) {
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
		c.maps.end(x.ID, read, err)
	}()
	return read, true, nil
}

// awaitMapEvent waits until done is closed, or ctx or the term ends.
func (c *Coordinator) awaitMapEvent(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-c.term.Ctx.Done():
		return term.ErrEnded
	case <-ctx.Done():
		return mapWaitError(ctx)
	}
}

// awaitMapState waits until reached returns true, or ctx or the term ends.
func (c *Coordinator) awaitMapState(ctx context.Context, reached func() bool) error {
	for {
		changed := c.maps.nextChange()
		if reached() {
			return nil
		}
		if err := c.awaitMapEvent(ctx, changed); err != nil {
			return err
		}
	}
}

func mapWaitError(ctx context.Context) error {
	return fmt.Errorf("wait for the extent map of a fragmented image: %w: %w", unix.ETIMEDOUT, ctx.Err())
}

// stop prevents further reads, also those that still wait for a writeback, and returns the registered reads.
func (reads *mapReads) stop(which MapReadStop) (running []*mapRead) {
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
func (c *Coordinator) StopMapReads(which MapReadStop) (wait func(ctx context.Context) error) {
	running := c.maps.stop(which)
	over := func() bool {
		if c.maps.isInspected() {
			return false
		}
		return !slices.ContainsFunc(running, (*mapRead).isRunning) ||
			slices.ContainsFunc(c.images.all(), func(im *image) bool { return im.longWaits.Load() > 0 })
	}
	if over() {
		return nil
	}
	return func(ctx context.Context) error { return c.awaitMapState(ctx, over) }
}

// ResumeMapReads undoes StopMapReads, for a handover that was called off.
func (c *Coordinator) ResumeMapReads() {
	c.maps.mu.Lock()
	c.maps.stopped = stopNoReads
	c.maps.mu.Unlock()
	c.maps.announce()
}

// AwaitedMapReads names the files whose extent maps are still being read after StopMapReads, as users know them
// and sorted. It only reads memory.
func (c *Coordinator) AwaitedMapReads() (paths []string) {
	c.maps.mu.Lock()
	defer c.maps.mu.Unlock()
	if c.maps.stopped == stopNoReads {
		return nil
	}
	for _, read := range c.maps.running {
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

// interruptMapReads ends the reads that would hold up the unmount. Only a shutdown does that, so it first commits
// everything; the next mount replays the log. No call or background work is running any more.
func (c *Coordinator) interruptMapReads() (err error) {
	running := c.maps.stop(StopAllReads)
	if slices.ContainsFunc(running, (*mapRead).needsInterrupt) && !c.term.IsDown() {
		err = errors.Join(c.fs.Sync(), filesystem.CheckLog(c.fs.Root()), c.Shutdown())
		c.opts.Log.Warn("file system shut down to interrupt extent map reads", "device", c.dev.Path,
			"reads", len(running), "err", err)
	}
	for _, read := range running {
		<-read.done
	}
	return err
}
