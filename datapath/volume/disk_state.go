package volume

import (
	"errors"

	"lunar/datapath/uring"
)

// DiskState is what the probes show of this node's path to the disk.
type DiskState uint8

// The values of DiskState.
const (
	DiskUnprobed DiskState = iota // no probe has finished since Open or Reprobe
	DiskWorking
	DiskUnusable // it answers, but it is another LUN, is too small, or fails I/O that a probe does not cover
	DiskFailing  // reads end with an error
	DiskStalled  // reads get no answer
)

// Disk returns the state of this node's path to the disk.
func (v *Volume) Disk() DiskState {
	m := v.monitor
	current := m.reprobesDone.Load() == m.reprobes.Load() // first, or an older result could count as current
	if state := DiskState(m.disk.Load()); current || state != DiskWorking {
		return state
	}
	return DiskUnprobed
}

// Reprobe makes a working disk count as unprobed until a probe that starts after this call has finished.
func (v *Volume) Reprobe() {
	v.monitor.reprobes.Add(1)
	trySend(v.monitor.probeRequests, struct{}{})
}

// diskState classifies a probe. It does not cover failures of other I/O.
func (p probeResult) diskState() DiskState {
	switch {
	case p.endsOK:
		return DiskWorking
	case p.answered:
		return DiskUnusable
	case errors.Is(p.err, uring.ErrDeadline):
		return DiskStalled
	}
	return DiskFailing
}

// publishDiskState stores the result for Volume.Disk.
func (m *volumeMonitor) publishDiskState() {
	state := m.probed
	if state == DiskWorking && m.path.down {
		state = DiskUnusable
	}
	m.disk.Store(uint32(state))
}
