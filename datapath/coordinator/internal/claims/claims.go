package claims

import (
	"cmp"
	"os"
	"slices"
	"sort"
	"sync"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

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

// Claim is the intent to change some blocks of a file. It is not modified once it is in a table.
type Claim struct {
	file     protocol.ImageID
	blocks   []deviceRun   // all that have data: one that looks unshared may just have been given up
	shared   []deviceRun   // those that another owner may be left with
	returned chan struct{} // closed after the system call
}

// New returns a claim of the extents of a file.
func New(file protocol.ImageID, extents []layout.Extent) *Claim {
	k := &Claim{file: file, returned: make(chan struct{})}
	extents = slices.DeleteFunc(extents, func(e layout.Extent) bool {
		return !extent.IsShared(e) && !extent.IsWritten(e)
	})
	k.blocks = deviceRuns(extents)
	k.shared = deviceRuns(slices.DeleteFunc(extents, extent.IsWritten))
	return k
}

// HasTwins reports whether the claim has several owners of one block. Of two system calls for those,
// the second could overwrite it in place.
func (k *Claim) HasTwins() bool {
	return slices.ContainsFunc(k.blocks, func(r deviceRun) bool { return r.twice })
}

// follows reports whether earlier gives up a block that k has as another owner.
func (k *Claim) follows(earlier *Claim) bool {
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

func (k *Claim) hasReturned() bool {
	select {
	case <-k.returned:
		return true
	default:
		return false
	}
}

// Table holds a volume's claims of shared blocks until they are committed.
type Table struct {
	fs *filesystem.Mount

	mu  sync.Mutex // guards all; no other lock is taken under it
	all []*Claim   // its elements are never replaced in place
}

// NewTable returns the Table of a volume.
func NewTable(fs *filesystem.Mount) *Table { return &Table{fs: fs} }

// Len returns the number of claims that wait for a commit.
func (t *Table) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.all)
}

// add enters k, and returns the claims before it.
func (t *Table) add(k *Claim) (earlier []*Claim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if earlier = t.all; len(k.shared) > 0 {
		t.all = append(t.all, k)
	}
	return earlier
}

// returnedOf returns the claims that a commit of the file covers if it begins now.
func (t *Table) returnedOf(file protocol.ImageID) (claims []*Claim) {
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
func (t *Table) drop(claims []*Claim) {
	if len(claims) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.all = slices.DeleteFunc(slices.Clone(t.all), func(k *Claim) bool { return slices.Contains(claims, k) })
}

// With calls change once no earlier claim of k's blocks is uncommitted. The caller is outside of
// Mount.Allocate, and calls Commit later. change must not wait for another claim or for a commit
// of an image.
func (t *Table) With(k *Claim, change func() error) error {
	defer close(k.returned)
	var awaited []*Claim
	for _, earlier := range t.add(k) {
		if k.follows(earlier) {
			t.fs.CrashPoint("claim met")
			<-earlier.returned
			awaited = append(awaited, earlier)
		}
	}
	if len(awaited) > 0 {
		if err := t.fs.CommitUnsharing(); err != nil {
			return err
		}
		t.drop(awaited)
		t.fs.CrashPoint("claims committed")
	}
	return change()
}

// WithCommitting is With for a change that commits by itself.
func (t *Table) WithCommitting(k *Claim, change func() error) error {
	err := t.With(k, change)
	if err == nil || t.fs.CommitUnsharing() == nil {
		t.drop([]*Claim{k})
	}
	return err
}

// Commit is filesystem.SyncData, and drops the claims of the file that it has made durable.
func (t *Table) Commit(id protocol.ImageID, f *os.File) error {
	claims := t.returnedOf(id)
	err := filesystem.SyncData(f)
	if err == nil || len(claims) > 0 && t.fs.CommitUnsharing() == nil { // a failed sync may not reach the log
		t.drop(claims)
	}
	return err
}

// ExtentsIn returns the extents of the blocks of r, and no more.
func (t *Table) ExtentsIn(f *os.File, r layout.Range) ([]layout.Extent, error) {
	r = r.Align(t.fs.BlockSize())
	extents, err := filesystem.Extents(f, r)
	for i, e := range extents {
		extents[i] = e.Clip(r.Off, r.End())
	}
	return extents, err
}
