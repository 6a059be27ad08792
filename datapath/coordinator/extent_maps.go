package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// XFS needs seconds or minutes to read the extent map of a fragmented file, and locks the inode meanwhile: see
// filesystem.ExtentMap. MapBeforeUse: that read runs on a goroutine of its own, and whoever needs the map waits for it
// with no lock and no range held. A read begins only under namesMu. So a caller that holds namesMu and finds no read
// of a file can link, rename or remove that file without blocking.

// maxMapReads bounds the extent maps that are read at once on a volume. Each takes a thread, and has one request at
// the disk.
const maxMapReads = 64

// mapRead is a read of one extent map.
type mapRead struct {
	path string
	done chan struct{}
	err  error // set before done is closed
}

// mapReads holds the reads of extent maps that are running.
type mapReads struct {
	slots chan struct{} // a token for each read

	mu      sync.Mutex // guards the fields below; taken after namesMu
	running map[protocol.ImageID]*mapRead
	stopped bool // no further read begins in this term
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

// add registers a read, unless reads are stopped.
func (reads *mapReads) add(id protocol.ImageID, read *mapRead) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	if !reads.stopped {
		reads.running[id] = read
	}
	return !reads.stopped
}

// end frees the slot of a read, and wakes its waiters.
func (reads *mapReads) end(id protocol.ImageID, read *mapRead, err error) {
	reads.mu.Lock()
	delete(reads.running, id)
	reads.mu.Unlock()
	<-reads.slots
	read.err = err
	close(read.done)
}

// awaitExtentMap returns nil once the kernel has the extent map of f, which then stays there until f is closed. It
// returns at once for a file with few extents. Otherwise the end of ctx or of the term ends the wait, but not the read.
// The caller is a call of the term or its background work, and holds no lock and no range.
func (c *Coordinator) awaitExtentMap(ctx context.Context, f *os.File) error {
	x, err := c.fs.OpenExtentMap(f)
	if x == nil {
		return err
	}
	read := c.maps.of(x.ID)
	switch {
	case read != nil:
		x.Close()
	case c.isInMemory(x):
		x.Close()
		return nil
	default:
		if read, err = c.startMapRead(ctx, x); err != nil {
			return err
		}
	}
	if err := c.awaitMapEvent(ctx, read.done); err != nil {
		return err
	}
	return read.err
}

// awaitExtentMaps is awaitExtentMap for several files at once. It skips files that have been closed.
func (c *Coordinator) awaitExtentMaps(ctx context.Context, files ...*os.File) error {
	errs := make([]error, len(files))
	var all sync.WaitGroup
	for i, f := range files {
		all.Go(func() {
			if err := c.awaitExtentMap(ctx, f); !errors.Is(err, os.ErrClosed) {
				errs[i] = err
			}
		})
	}
	all.Wait()
	return cmp.Or(errs...)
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
	case <-c.term.ctx.Done():
		x.Close()
		return nil, errEnded
	case <-ctx.Done():
		x.Close()
		return nil, mapWaitError(ctx)
	}
	read, started, err := c.startInSlot(x)
	if !started {
		x.Close()
		<-c.maps.slots
	}
	if read == nil && err == nil { // the successor reads the map
		err = c.awaitMapEvent(ctx, nil)
	}
	return read, err
}

// startInSlot returns no read if reads are stopped. If started is set, the read owns x and the caller's slot.
func (c *Coordinator) startInSlot(x *filesystem.ExtentMap) (read *mapRead, started bool, err error) {
	if read := c.maps.of(x.ID); read != nil {
		return read, false, nil
	}
	if err := x.Sync(); err != nil {
		return nil, false, err
	}
	c.namesMu.Lock()
	defer c.namesMu.Unlock()
	if read := c.maps.of(x.ID); read != nil {
		return read, false, nil
	}
	read = &mapRead{path: x.Path, done: make(chan struct{})}
	if c.term.ctx.Err() != nil || !c.maps.add(x.ID, read) {
		return nil, false, nil
	}
	run, err := x.BeginRead()
	if err != nil {
		run = func() error { return err }
	}
	go func() { // unmount waits for it
		err := run()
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
	case <-c.term.ctx.Done():
		return errEnded
	case <-ctx.Done():
		return mapWaitError(ctx)
	}
}

func mapWaitError(ctx context.Context) error {
	return fmt.Errorf("wait for the extent map of a fragmented image: %w: %w", unix.ETIMEDOUT, ctx.Err())
}

// stop prevents further reads, and returns the running ones.
func (reads *mapReads) stop() (running []*mapRead) {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	reads.stopped = true
	for _, read := range reads.running {
		running = append(running, read)
	}
	return running
}

// StopMapReads prepares a planned Handover: no further extent map is read in this term. Whatever needs one waits for
// the next term, and all else goes on. The result is nil if no read is running. Otherwise it is a function that waits
// for the running reads, or for the end of ctx or of the term.
func (c *Coordinator) StopMapReads() (wait func(ctx context.Context) error) {
	running := c.maps.stop()
	if len(running) == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		for _, read := range running {
			if err := c.awaitMapEvent(ctx, read.done); err != nil {
				return err
			}
		}
		return nil
	}
}

// AwaitedMapReads names the files whose extent maps are still being read after StopMapReads, as users know them
// and sorted. It only reads memory.
func (c *Coordinator) AwaitedMapReads() (paths []string) {
	c.maps.mu.Lock()
	defer c.maps.mu.Unlock()
	if !c.maps.stopped {
		return nil
	}
	for _, read := range c.maps.running {
		paths = append(paths, catalog.DisplayPath(read.path))
	}
	slices.Sort(paths)
	return paths
}

// interruptMapReads ends the reads that would hold up the unmount. Only a shutdown does that, so it first commits
// everything; the next mount replays the log. No call or background work is running any more.
func (c *Coordinator) interruptMapReads() (err error) {
	running := c.maps.stop()
	if len(running) > 0 && !c.down.Load() {
		err = errors.Join(c.fs.Sync(), filesystem.CheckLog(c.fs.Root()), c.Shutdown())
		c.opts.Log.Warn("file system shut down to end the reads of extent maps", "device", c.dev.Path,
			"reads", len(running), "err", err)
	}
	for _, read := range running {
		<-read.done
	}
	return err
}
