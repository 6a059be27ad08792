package volume

import "fmt"

// ErrOffline fails the calls that would wait for a coordinator while the volume goes offline.
var ErrOffline = fmt.Errorf("it is going offline on this node: %w", ErrClosed)

// GoOffline is Orphan for a volume that is about to be closed. No coordinator will come, so the
// calls that wait for one fail with ErrOffline, as do later ones, until StayOnline or Follow.
func (v *Volume) GoOffline() {
	v.mu.Lock()
	v.vacate(true)
	v.mu.Unlock()
	v.retryIf(func(*remoteCall) bool { return true })
}

// GoingOffline reports whether GoOffline is in force.
func (v *Volume) GoingOffline() bool { return v.term.Load().offline }

// StayOnline undoes GoOffline: calls wait for the next Follow again.
func (v *Volume) StayOnline() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.term.Load().offline {
		v.vacate(false)
	}
}

// vacate replaces the term by one without a coordinator. The caller holds mu.
func (v *Volume) vacate(offline bool) {
	was := v.term.Load()
	next := newTerm(nil, was.epoch)
	next.offline = offline
	v.term.Store(next)
	was.end()
}
