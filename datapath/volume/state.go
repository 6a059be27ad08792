package volume

import (
	"strings"
	"sync/atomic"
)

// State is how this node reaches the volume, in Windows' words (Get-ClusterSharedVolumeState).
type State string

// States.
const (
	Direct      State = "Direct"      // I/O goes to the disk by layout
	Redirected  State = "Redirected"  // I/O goes through the coordinator
	Paused      State = "Paused"      // I/O waits: for a change of the file system, or for a Resume
	Unavailable State = "Unavailable" // neither the disk nor the coordinator answers
)

// Reason says why I/O is redirected, or waits; reasons are bits.
type Reason uint32

// Reasons.
const (
	UserRequest Reason = 1 << iota
	NoDiskConnectivity
	Backup
	Maintenance
	InitialisingLayout
	Fenced    // I/O waits: a reservation keeps this node out
	LeaseLost // I/O waits: this node cannot renew its lease
	// IncompatibleVolumeFilter: the coordinator's kernel lets nobody write to a mounted device.
	IncompatibleVolumeFilter
	ArrayPause // I/O waits: no node reaches the disk; see SetOutage
)

var reasonNames = []string{"UserRequest", "NoDiskConnectivity", "Backup", "Maintenance",
	"InitialisingLayout", "Fenced", "LeaseLost", "IncompatibleVolumeFilter", "ArrayPause"}

// String lists the reasons' names, "" when there is none.
func (r Reason) String() string { return strings.Join(r.Names(), ",") }

// Names returns the name of each reason.
func (r Reason) Names() (names []string) {
	for i, name := range reasonNames {
		if r&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return names
}

// Count is a number of I/Os and their bytes.
type Count struct {
	IOs   int64 `json:"ios"`
	Bytes int64 `json:"bytes"`
}

// Status is a volume as this node sees it.
type Status struct {
	State           State  `json:"state"`
	Reason          Reason `json:"reason"`
	DirectRead      Count  `json:"direct_read"`
	CachedRead      Count  `json:"cached_read"` // the part of DirectRead that the read cache has served
	DirectWrite     Count  `json:"direct_write"`
	RedirectedRead  Count  `json:"redirected_read"`
	RedirectedWrite Count  `json:"redirected_write"`
	Metadata        Count  `json:"metadata"` // calls other than I/O; bytes unmapped
	Images          int    `json:"images"`   // open here
	Waiting         int64  `json:"waiting"`  // I/Os that wait for a grant or Resume
	Epoch           uint64 `json:"epoch"`    // of the latest coordinator
	Orphan          bool   `json:"orphan"`   // there is no coordinator now
	Stranded        int    `json:"stranded"` // operations that wait for one
	Astray          int    `json:"astray"`   // images that wait to be attached
}

// ioClass selects a counter.
type ioClass uint8

const (
	directRead ioClass = iota
	directWrite
	redirectedRead
	redirectedWrite
	metadata
	cachedRead
	numClasses
)

func classOf(write, redirected bool) ioClass {
	switch {
	case write && redirected:
		return redirectedWrite
	case write:
		return directWrite
	case redirected:
		return redirectedRead
	}
	return directRead
}

// laneCounters holds one lane's counters, padded so that lanes share no cache line.
type laneCounters struct {
	ios, bytes [numClasses]atomic.Int64
	_          [32]byte
}

func (c *laneCounters) add(k ioClass, bytes int64) {
	c.ios[k].Add(1)
	c.bytes[k].Add(bytes)
}

func (v *Volume) count(k ioClass) (sum Count) {
	for i := range v.counters {
		sum.IOs += v.counters[i].ios[k].Load()
		sum.Bytes += v.counters[i].bytes[k].Load()
	}
	return sum
}

// Status returns the state and the counters.
func (v *Volume) Status() Status {
	v.mu.Lock()
	reasons, images := v.reasons, len(v.images)
	v.mu.Unlock()
	t := v.term.Load()
	v.retries.mu.Lock()
	stranded := len(v.retries.all)
	v.retries.mu.Unlock()
	s := Status{Reason: reasons | Reason(v.pauseReasons.Load()), Images: images, Waiting: v.parked.Load(),
		Epoch: t.epoch, Orphan: t.c == nil, Stranded: stranded, Astray: len(v.staleImages()),
		DirectRead: v.count(directRead), DirectWrite: v.count(directWrite),
		RedirectedRead: v.count(redirectedRead), RedirectedWrite: v.count(redirectedWrite),
		Metadata: v.count(metadata), CachedRead: v.count(cachedRead)}
	s.DirectRead.IOs += s.CachedRead.IOs
	s.DirectRead.Bytes += s.CachedRead.Bytes
	noPath := v.remotePathDown.Load() || v.writesFail.Load() || v.outage.is(ArrayLost)
	s.State = stateOf(s, reasons, v.pauseReasons.Load() != 0, noPath)
	return s
}

// stateOf derives the State. noPath means that the coordinator cannot reach the disk either.
func stateOf(s Status, redirected Reason, paused, noPath bool) State {
	switch {
	case redirected&ArrayPause != 0:
		return Paused
	case redirected&NoDiskConnectivity != 0 && (noPath || s.Orphan):
		return Unavailable
	case paused:
		return Paused
	case redirected != 0:
		return Redirected
	case s.Waiting > 0:
		return Paused
	}
	return Direct
}
