package export

import (
	"slices"
	"sync"

	"lunar/iscsi/scsi"
)

// unitLineage lists the logical units of each disk that may have tasks on this node. A disk has several if its image
// was closed while a write was stalled, and was then opened again.
type unitLineage struct {
	mu    sync.Mutex                     // guards byNAA; lanes take it, so it is held for moments only
	byNAA map[string][]*scsi.LogicalUnit // oldest first; no entry is empty
}

func (l *unitLineage) add(u *Unit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byNAA == nil {
		l.byNAA = map[string][]*scsi.LogicalUnit{}
	}
	l.byNAA[u.naa] = append(l.byNAA[u.naa], u.lu)
}

// remove forgets a unit whose last task has ended.
func (l *unitLineage) remove(u *Unit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if rest := slices.DeleteFunc(l.byNAA[u.naa], func(lu *scsi.LogicalUnit) bool { return lu == u.lu }); len(rest) > 0 {
		l.byNAA[u.naa] = rest
	} else {
		delete(l.byNAA, u.naa)
	}
}

// predecessors returns scsi.UnitOptions.Predecessors for a disk's units. A unit that was removed has none.
func (l *unitLineage) predecessors(naa string) func(*scsi.LogicalUnit) []*scsi.LogicalUnit {
	return func(lu *scsi.LogicalUnit) []*scsi.LogicalUnit {
		all := l.of(naa)
		return all[:max(0, slices.Index(all, lu))]
	}
}

func (l *unitLineage) of(naa string) []*scsi.LogicalUnit {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.byNAA[naa])
}
