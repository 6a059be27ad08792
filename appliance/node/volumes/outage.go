package volumes

import (
	"time"

	"lunar/datapath/volume"
)

// This file decides, without clock or I/O, what a node does when it loses a volume's disk. That depends on whether it
// is the only one. Each node publishes whether it reaches the disk, and the nodes notice a common fault at different
// times, so another node's path counts as evidence only once it has outlasted a grace period.

// outageTiming holds the periods of an outageTracker.
type outageTiming struct {
	// limit is how long I/O is queued while no node reaches the disk.
	limit time.Duration
	// lossGrace exceeds the time by which two nodes differ in publishing a common loss: the interval of idle probes,
	// and a poll.
	lossGrace time.Duration
	// returnGrace exceeds the time by which they differ in regaining the disk, which is mostly that of an iSCSI login. A
	// node does not wait for multipathd's next check, which could add 5 s.
	returnGrace time.Duration
	// drainGrace is how long a node may keep its I/O from before a pause queued once another node is back. Unlike
	// returnGrace, it does not start again when a probe succeeds.
	drainGrace time.Duration
	// stallGrace is how long a coordinator keeps the volume while only its own disk does not answer. It covers a
	// multipath failover. A handover could not be quicker, since the unmount waits for the same I/O.
	stallGrace time.Duration
	// resumeWait bounds the wait for other nodes after a pause. A node that stays behind fails its queued writes
	// after drainGrace, so this must be longer.
	resumeWait time.Duration
	// recheckPeriod is how long a node goes on checking its paths after a pause. multipathd can fail a reinstated path
	// again, from a check that began during the pause.
	recheckPeriod time.Duration
}

func newOutageTiming(limit time.Duration) outageTiming {
	return outageTiming{
		limit: limit, lossGrace: 4 * time.Second, returnGrace: 8 * time.Second, stallGrace: 20 * time.Second,
		drainGrace: 8 * time.Second, resumeWait: 11 * time.Second, recheckPeriod: 20 * time.Second,
	}
}

// outageFacts is what a node knows at one moment.
type outageFacts struct {
	disk            volume.DiskState
	drained         bool // the I/O that this node had in flight during the pause has ended
	othersReach     bool // another node publishes a path
	othersLost      bool // another node publishes that it has none, or is among the absentees
	coordinatorLost bool // the coordinator does, on whichever node
	stopping        bool // the daemon stops, or the volume goes offline
	exiting         bool // the daemon stops
	coordinates     bool // this node's calls go to a coordinator on this node
}

// outageVerdict is what a node does about the facts.
type outageVerdict struct {
	outage      volume.Outage
	unreachable bool // no node can use the disk at this moment
	draining    bool // the disk works again, but the node must not publish its path yet
	stopQueue   bool // multipath must fail the I/O that it queues for lack of a path
	checkPaths  bool // this node tests its failed paths itself
	failCalls   bool // calls must not wait for a coordinator, which is missing or has no disk
	handOver    bool // a coordinator must give the volume up
}

// arrayDown reports whether an array pause lasts, even beyond its limit.
func (v *outageVerdict) arrayDown() bool {
	return v.outage == volume.ArrayOutage || v.outage == volume.ArrayLost
}

// streak measures for how long a condition has held without a break.
type streak struct {
	holds       bool
	since, last time.Duration
}

func (s *streak) update(now time.Duration, holds bool) {
	if !s.holds {
		s.since = now
	}
	s.holds, s.last = holds, now
}

func (s *streak) lasted(d time.Duration) bool { return s.holds && s.last-s.since >= d }

// outageTracker turns a series of facts into verdicts, for one volume on one node.
type outageTracker struct {
	timing outageTiming

	paused   bool // from the moment that no node reaches the disk until I/O resumes
	pausedAt time.Duration
	gaveUp   bool // this node has stopped queueing, and its disk has not worked since
	drained  bool // this node's earlier I/O has ended since the array returned, whatever its disk has done later
	cutShort bool // a stop has ended the pause, and this node's earlier I/O may still be in flight

	checkUntil time.Duration // the end of recheckPeriod

	alone   streak // this node has lost the disk, and another has not
	failing streak // alone, and the disk does not merely stall
	working streak // this node's disk works
	reached streak // some node publishes a path
}

// step returns the verdict for the facts at a time. Times must not decrease.
func (t *outageTracker) step(now time.Duration, f outageFacts) outageVerdict {
	silent := f.disk == volume.DiskFailing || f.disk == volume.DiskStalled
	lost := silent || f.disk == volume.DiskUnusable
	t.working.update(now, f.disk == volume.DiskWorking)
	t.alone.update(now, lost && f.othersReach)
	t.failing.update(now, t.alone.holds && f.disk != volume.DiskStalled)
	if silent && !f.othersReach && !t.paused {
		t.paused, t.pausedAt = true, now
	}
	grace := t.timing.lossGrace
	if t.paused {
		grace = t.timing.returnGrace
	}
	t.gaveUp = t.alone.lasted(grace) || t.gaveUp && !t.working.holds
	v := outageVerdict{
		unreachable: lost && !f.othersReach,
		handOver:    t.failing.lasted(grace) || t.alone.lasted(t.timing.stallGrace),
	}
	v.failCalls = f.exiting && !f.coordinates && (t.paused || v.unreachable)
	v.draining = t.resume(now, f)
	switch {
	case t.paused && v.unreachable && now-t.pausedAt >= t.timing.limit:
		v.outage, t.gaveUp = volume.ArrayLost, true
	case t.paused:
		v.outage = volume.ArrayOutage
	case f.coordinatorLost:
		v.outage = volume.CoordinatorOutage
	}
	t.drained = t.reached.holds && (t.drained || f.drained)
	behind := t.paused && !t.drained && t.reached.lasted(t.timing.drainGrace)
	v.stopQueue = t.gaveUp || behind || f.stopping
	if t.paused {
		t.checkUntil = now + t.timing.recheckPeriod
	}
	v.checkPaths = (t.paused || now < t.checkUntil) && f.disk != volume.DiskUnusable && !v.stopQueue
	return v
}

// resume ends the pause if I/O may continue, and reports whether this node still waits for its own earlier I/O.
//
// During a long pause a host gives up the path through n1, whose kernel still has its write, and repeats the write
// through n2. If n2 resumed as soon as its own path was back, the host would go on to write newer data, and n1's path
// would return seconds later and deliver the old write on top. So a node publishes its path only after its earlier I/O
// has ended, and no node resumes before all have published one or have had the time to fail what they queue.
func (t *outageTracker) resume(now time.Duration, f outageFacts) (draining bool) {
	publishes := t.working.holds && (f.drained || t.working.lasted(t.timing.resumeWait))
	t.reached.update(now, t.paused && (publishes || f.othersReach))
	allBack := t.reached.holds && (publishes || t.gaveUp) && !f.othersLost
	t.cutShort = !publishes && (t.cutShort || t.paused && f.stopping)
	if allBack || t.reached.lasted(t.timing.resumeWait) || f.stopping {
		t.paused = false
	}
	return t.paused && !publishes || t.cutShort
}
