package coordinator

import (
	"cmp"
	"os"
	"slices"
	"sort"
	"sync"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// When one of a block's two owners gives it up, XFS lets the other overwrite it in place at once. A
// power failure before the commit returns the block to the first, with the other's data.
//
// CommitBeforeReuse: whoever writes, frees or replaces blocks that may be shared claims them by their
// place on the device. If an earlier claim has any of them, it waits for that one's system call and
// forces the log. A claim never waits for a later one, nor for a commit, so there is no deadlock.

// deviceRun is a range of the device that a file maps.
type deviceRun struct {
	layout.Range
	shift int64 // the offset on the device minus that in the file
	twice bool  // the file maps some of it at several offsets
}

// deviceRuns returns the blocks of extents, sorted and without overlaps.
func deviceRuns(extents []layout.Extent) (runs []deviceRun) {
	slices.SortFunc(extents, func(a, b layout.Extent) int { return cmp.Compare(a.DevOff, b.DevOff) })
	for _, e := range extents {
		next := deviceRun{Range: layout.Range{Off: e.DevOff, Len: e.Len}, shift: e.DevOff - e.FileOff}
		if n := len(runs); n > 0 && next.Off < runs[n-1].End() {
			last := &runs[n-1]
			last.Len, last.twice = max(last.End(), next.End())-last.Off, last.twice || last.shift != next.shift
			continue
		}
		runs = append(runs, next)
	}
	return runs
}

// blockClaim is the intent to change some blocks of a file. It is not modified once it is in a table.
type blockClaim struct {
	file     protocol.ImageID
	blocks   []deviceRun   // all that have data: one that looks unshared may just have been given up
	shared   []deviceRun   // those that another owner may be left with
	returned chan struct{} // closed after the system call
}

// newClaim returns a claim of the extents of a file.
func newClaim(file protocol.ImageID, extents []layout.Extent) *blockClaim {
	k := &blockClaim{file: file, returned: make(chan struct{})}
	extents = slices.DeleteFunc(extents, func(e layout.Extent) bool { return !extent.IsShared(e) && !extent.IsWritten(e) })
	k.blocks = deviceRuns(extents)
	k.shared = deviceRuns(slices.DeleteFunc(extents, extent.IsWritten))
	return k
}

// hasTwins reports whether the claim has several owners of one block. Of two system calls for those,
// the second could overwrite it in place.
func (k *blockClaim) hasTwins() bool {
	return slices.ContainsFunc(k.blocks, func(r deviceRun) bool { return r.twice })
}

// follows reports whether earlier gives up a block that k has as another owner.
func (k *blockClaim) follows(earlier *blockClaim) bool {
	for _, a := range k.blocks {
		theirs := earlier.shared // may be thousands, so they are searched
		for i := sort.Search(len(theirs), func(i int) bool { return theirs[i].End() > a.Off }); i < len(theirs); i++ {
			b := theirs[i]
			if !a.Overlaps(b.Range) {
				break
			}
			if k.file != earlier.file || a.shift != b.shift || a.twice || b.twice {
				return true
			}
		}
	}
	return false
}

func (k *blockClaim) hasReturned() bool {
	select {
	case <-k.returned:
		return true
	default:
		return false
	}
}

// claimTable holds a volume's claims of shared blocks until they are committed.
type claimTable struct {
	mu  sync.Mutex    // guards all; no other lock is taken under it
	all []*blockClaim // its elements are never replaced in place
}

// add enters k, and returns the claims before it.
func (t *claimTable) add(k *blockClaim) (earlier []*blockClaim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if earlier = t.all; len(k.shared) > 0 {
		t.all = append(t.all, k)
	}
	return earlier
}

// returnedOf returns the claims that a commit of the file covers if it begins now.
func (t *claimTable) returnedOf(file protocol.ImageID) (claims []*blockClaim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, k := range t.all {
		if k.file == file && k.hasReturned() {
			claims = append(claims, k)
		}
	}
	return claims
}

// drop removes claims that are committed.
func (t *claimTable) drop(claims []*blockClaim) {
	if len(claims) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.all = slices.DeleteFunc(slices.Clone(t.all), func(k *blockClaim) bool { return slices.Contains(claims, k) })
}

// withClaim calls change once no earlier claim of k's blocks is uncommitted. The caller is outside of
// Mount.Allocate, and calls commitClaims later. change must not wait for another claim or for a commit
// of an image.
func (c *Coordinator) withClaim(k *blockClaim, change func() error) error {
	defer close(k.returned)
	var awaited []*blockClaim
	for _, earlier := range c.claims.add(k) {
		if k.follows(earlier) {
			c.fs.CrashPoint("claim met")
			<-earlier.returned
			awaited = append(awaited, earlier)
		}
	}
	if len(awaited) > 0 {
		if err := c.fs.CommitUnsharing(); err != nil {
			return err
		}
		c.claims.drop(awaited)
		c.fs.CrashPoint("claims committed")
	}
	return change()
}

// commitClaims is filesystem.SyncData, and drops the claims of the file that it has made durable.
func (c *Coordinator) commitClaims(id protocol.ImageID, f *os.File) error {
	claims := c.claims.returnedOf(id)
	err := filesystem.SyncData(f)
	if err == nil || len(claims) > 0 && c.fs.CommitUnsharing() == nil { // a failed sync may not reach the log
		c.claims.drop(claims)
	}
	return err
}

// extentsIn returns the extents of the blocks of r, and no more.
func (c *Coordinator) extentsIn(f *os.File, r layout.Range) ([]layout.Extent, error) {
	r = r.Align(c.fs.BlockSize())
	extents, err := filesystem.Extents(f, r)
	for i, e := range extents {
		extents[i] = e.Clip(r.Off, r.End())
	}
	return extents, err
}

// mayShare reports whether r may have blocks that are shared, or were at the last commit.
func (im *image) mayShare(r layout.Range) bool {
	return im.c.fs.Type() == filesystem.XFS && r.Len > 0 &&
		!im.currentLayout().Is(r, func(s layout.State) bool { return s == layout.Written || s.Zero() })
}

// claimOf returns a claim of the ranges. The caller holds them, and the image's clones have them, so
// nobody else moves their blocks or begins to share them.
func (im *image) claimOf(ranges ...layout.Range) (*blockClaim, error) {
	var all []layout.Extent
	for _, r := range ranges {
		if im.mayShare(r) {
			extents, err := im.c.extentsIn(im.file, r)
			if err != nil {
				return nil, err
			}
			all = append(all, extents...)
		}
	}
	return newClaim(im.id, all), nil
}

// giveUp calls change, which writes, frees or replaces the blocks of r, under a claim. The caller
// commits the image afterwards.
func (im *image) giveUp(r layout.Range, change func() error) error {
	k, err := im.claimOf(r)
	if err != nil {
		return err
	}
	return im.c.withClaim(k, change)
}

// setSize durably changes a file's size from one to another, under a claim. XFS also writes the block in
// which the shorter size ends.
func (c *Coordinator) setSize(id protocol.ImageID, f *os.File, from, to int64, key protocol.Key) error {
	resize := func() error {
		return c.vol.Unsealed(id, func() error {
			if err := c.reserve.AllocateGrowth(f, from, to); err != nil {
				return err
			}
			return c.vol.Tree.SetSize(f, to, key)
		})
	}
	if c.fs.Type() != filesystem.XFS {
		return resize()
	}
	extents, err := c.extentsIn(f, layout.Range{Off: min(from, to), Len: from - min(from, to) + 1})
	if err != nil {
		return err
	}
	k := newClaim(id, extents)
	if err = c.withClaim(k, resize); err == nil || c.fs.CommitUnsharing() == nil { // a resize commits
		c.claims.drop([]*blockClaim{k})
	}
	return err
}

// giveUpStep is the number of extents that are freed or replaced in one call. XFS holds all I/O to the
// file meanwhile, and the other owners of these blocks and the end of the term wait too.
const giveUpStep = 256

// stepsPerCommit bounds the claims that one change leaves in the table, where each new claim searches them.
const stepsPerCommit = 64

// giveUpInSteps is giveUp for any number of extents. It calls change for one part of r after the other.
func (im *image) giveUpInSteps(r layout.Range, change func(part layout.Range) error) (err error) {
	for step := 1; ; step++ {
		front := r
		if r.Len > giveUpStep*im.c.fs.BlockSize() {
			if _, front, err = filesystem.FirstExtents(im.file, r, giveUpStep); err != nil {
				return err
			}
		}
		if err = im.giveUp(front, func() error { return change(front) }); err != nil || front == r {
			return err
		}
		if im.c.fs.CrashPoint("part given up"); im.c.term.Ctx.Err() != nil {
			return term.ErrEnded
		}
		if step%stepsPerCommit == 0 {
			if err = im.commit(); err != nil {
				return err
			}
		}
		r = layout.Range{Off: front.End(), Len: r.Len - front.Len}
	}
}

// punchHole frees the whole blocks of r. A thick image gets unwritten blocks instead.
func (im *image) punchHole(r layout.Range) error {
	punch := im.c.fs.PunchHole
	if im.c.reserve.IsMarkedThick(im.file) {
		punch = im.c.fs.PunchAndPreallocate
	}
	return im.giveUpInSteps(r, func(part layout.Range) error { return punch(im.file, part) })
}

// writeClaimed is writeFilling under a claim. Writes to several owners of one block are made one after
// the other, and each of those in one system call.
func (im *image) writeClaimed(writes []*mappingWrite, unit int64) (fills []*mappingWrite) {
	ranges := make([]layout.Range, len(writes))
	for i, w := range writes {
		if len(w.p) > 0 {
			ranges[i] = w.blocks()
		}
	}
	k, err := im.claimOf(ranges...)
	if err == nil && k.hasTwins() {
		if len(writes) > 1 {
			for i := range writes {
				fills = append(fills, im.writeClaimed(writes[i:i+1], unit)...)
			}
			return fills
		}
		writes[0].forgoFills()
	}
	write := func() error {
		im.c.fs.Allocate(func() { fills = im.writeFilling(writes, unit) })
		return nil
	}
	if err == nil {
		err = im.c.withClaim(k, write)
	}
	if err != nil {
		for _, w := range writes {
			w.p, w.err = nil, err
		}
		im.claimUnits(writes, unit) // they count as unrecorded until their commit
	}
	return fills
}

// writeBufferedClaimed is filesystem.WriteBuffered under a claim. Pages are written back at any time, so
// several owners of one block are written one after the other.
func (im *image) writeBufferedClaimed(p []byte, off int64) error {
	r, block := layout.Range{Off: off, Len: int64(len(p))}, im.c.fs.BlockSize()
	from := min(off, im.size()) // XFS zeroes the rest of the last block
	k, err := im.claimOf(layout.Range{Off: from, Len: r.End() - from})
	if err != nil {
		return err
	}
	if blocks := r.Align(block); k.hasTwins() && blocks.Len > block {
		half := blocks.Off + blocks.Len/block/2*block - off
		if err := im.writeBufferedClaimed(p[:half], off); err != nil {
			return err
		}
		return im.writeBufferedClaimed(p[half:], off+half)
	}
	write := func() error { return filesystem.WriteBuffered(im.file, p, off) }
	return im.c.withClaim(k, func() error { return im.c.vol.Unsealed(im.id, write) })
}
