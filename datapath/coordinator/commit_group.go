package coordinator

import (
	"sync"
	"time"

	"lunar/datapath/layout"
)

// An UNMAP takes much less time than a commit. If the first of several were committed at once, the others would need a
// second commit, and a host with a fixed queue depth would stay split like that. So UNMAPs gather in a group, which
// asks the image's writeQueue for one commit. Each remains a change of its own, with its lock, recall, limit and
// result, and holds its range until that commit has ended.

// maxGathering bounds the wait of a group for further members.
const maxGathering = 10 * time.Millisecond

// commitGroups lets the announced changes of an image share commits.
type commitGroups struct {
	commit  func() error // makes all earlier changes durable
	maxWait time.Duration

	mu        sync.Mutex              // guards the fields below
	announced map[layout.Range]uint64 // serials of the running changes that have not asked for their commit yet
	serial    uint64
	open      *commitGroup  // may be nil
	last      *commitGroup  // the last one that was closed; may be nil
	changed   chan struct{} // wakes the leader of open
}

// commitGroup is a set of changes that were all made before its commit began. Its first member leads it.
type commitGroup struct {
	size int           // guarded by commitGroups.mu
	done chan struct{} // closed when the fields below are set

	err      error
	ended    time.Time
	took     time.Duration // the commit alone
	underWay int           // changes that were announced or in a group when the commit ended, with the members
}

func newCommitGroups(commit func() error) *commitGroups {
	return &commitGroups{
		commit: commit, maxWait: maxGathering, announced: map[layout.Range]uint64{}, changed: make(chan struct{}, 1),
	}
}

// announce makes groups wait for the change of r. The caller has locked and recalled r, so it waits for no member. It
// calls withdraw when the change has ended.
func (cg *commitGroups) announce(r layout.Range) (withdraw func()) {
	cg.mu.Lock()
	defer cg.mu.Unlock()
	cg.serial++
	serial := cg.serial
	cg.announced[r] = serial
	return func() {
		cg.mu.Lock()
		defer cg.mu.Unlock()
		if cg.announced[r] == serial { // r is unlocked by now, so the next change may have announced it
			cg.remove(r)
		}
	}
}

// remove reports whether r was announced. The caller holds mu.
func (cg *commitGroups) remove(r layout.Range) bool {
	if cg.announced[r] == 0 {
		return false
	}
	delete(cg.announced, r)
	select {
	case cg.changed <- struct{}{}:
	default:
	}
	return true
}

// commitChange makes the change of r durable: with a group if it was announced, and otherwise at once.
func (cg *commitGroups) commitChange(r layout.Range) error {
	cg.mu.Lock()
	if !cg.remove(r) {
		cg.mu.Unlock()
		return cg.commit()
	}
	leads := cg.open == nil
	if leads {
		cg.open = &commitGroup{done: make(chan struct{})}
	}
	g, previous := cg.open, cg.last
	g.size++
	cg.mu.Unlock()
	if leads {
		cg.gather(previous)
		cg.commitClosed(g)
	}
	<-g.done
	return g.err
}

// gather returns when it has closed the open group. The group waits for the previous commit and for the announced
// changes. It also expects the hosts to replace the changes that have just been answered, but waits no longer for each
// of those than another commit would take. So an UNMAP that is alone does not wait.
func (cg *commitGroups) gather(previous *commitGroup) {
	var expected int
	var patience time.Duration
	if previous != nil {
		<-previous.done
		if time.Since(previous.ended) < cg.maxWait {
			expected, patience = previous.underWay, previous.took
		}
	}
	limit := time.After(cg.maxWait)
	for overdue := false; !cg.closeIfComplete(expected, overdue); {
		var silence <-chan time.Time
		if expected > 0 {
			silence = time.After(patience)
		}
		select {
		case <-cg.changed:
		case <-silence:
			expected = 0
		case <-limit:
			overdue = true
		}
	}
}

// closeIfComplete closes the open group, unless it has somebody to wait for.
func (cg *commitGroups) closeIfComplete(expected int, overdue bool) bool {
	cg.mu.Lock()
	defer cg.mu.Unlock()
	if !overdue && (len(cg.announced) > 0 || cg.open.size < expected) {
		return false
	}
	cg.last, cg.open = cg.open, nil
	return true
}

// commitClosed commits g, and wakes its members.
func (cg *commitGroups) commitClosed(g *commitGroup) {
	defer close(g.done)
	began := time.Now()
	g.err = cg.commit()
	g.ended = time.Now()
	g.took = g.ended.Sub(began)
	cg.mu.Lock()
	defer cg.mu.Unlock()
	g.underWay = g.size + len(cg.announced)
	if cg.open != nil {
		g.underWay += cg.open.size
	}
}
