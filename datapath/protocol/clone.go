package protocol

import (
	"lunar/datapath/layout"
)

// Uncloned is the set of an image's ranges that a snapshot or clone in progress has yet to share.
// The zero value is empty.
//
// CloneBeforeChange: these ranges keep the content of the snapshot's instant. The coordinator
// clones a range before it writes or changes it, and grants none of it for writing, although the
// file system still reports its blocks as unshared.
type Uncloned struct {
	ranges *layout.Layout // Withheld is in the set, Hole is not
}

// NewUncloned returns the set of all of an image of size bytes.
func NewUncloned(size int64) (Uncloned, error) {
	l, err := layout.New(size, []layout.Extent{{Len: size, State: layout.Withheld}})
	return Uncloned{l}, err
}

// First returns the first run of the set within r. ok is false if there is none.
func (u *Uncloned) First(r layout.Range) (run layout.Range, ok bool) {
	if u.ranges == nil {
		return run, false
	}
	for e := range u.ranges.In(r) {
		if e.State == layout.Withheld {
			return layout.Range{Off: e.FileOff, Len: e.Len}, true
		}
	}
	return run, false
}

// Remove records that r has been cloned.
func (u *Uncloned) Remove(r layout.Range) {
	if u.ranges != nil {
		u.ranges, _ = u.ranges.Replace(r, nil) // only extents can be invalid
	}
}
