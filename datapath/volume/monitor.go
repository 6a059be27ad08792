package volume

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/uring"
	"lunar/internal/clock"
)

// volumeMonitor is the volume's only goroutine besides the workers. It probes the disk path,
// expires waits, and retries calls that wait for a coordinator.
type volumeMonitor struct {
	v            *Volume
	size         atomic.Int64 // see Volume.RequiredSize
	began        time.Time
	path         pathState
	probing      bool
	probeAgain   bool          // a failure came while a probe was in progress
	failedOffset int64         // where the last direct I/O failed
	lastProbe    time.Duration // when the last probe began
	period       time.Duration // of the pending tick
	reattaching  atomic.Bool
	asking       atomic.Bool // askLoading is running
	failures     chan ioFailure
	probes       chan probeResult
	fences       chan error
	retries      chan struct{} // something waits for a coordinator
	quit         chan struct{}
	ended        chan struct{}

	probed        DiskState     // by the last probe alone
	disk          atomic.Uint32 // a DiskState; see Volume.Disk
	reprobes      atomic.Uint64 // counts the calls of Volume.Reprobe
	reprobesDone  atomic.Uint64 // that count when the last finished probe began
	probeRequests chan struct{}
	heldProbes    atomic.Int32 // have ended, but the kernel still has their reads
}

// ioFailure is a failed I/O and its device offset. missed means that it missed its deadline.
type ioFailure struct {
	err    error
	at     int64
	missed bool
}

// noOffset is the offset of a failed I/O that has none, such as a flush.
const noOffset = -1

// probeResult says whether the device's ends, and the offset that failed last, could be read.
type probeResult struct {
	endsOK, offsetOK bool
	answered         bool // the device returned data, although the probe failed
	err              error
	reprobes         uint64 // see volumeMonitor.reprobes
}

// expiryInterval is how often the monitor looks for I/O that has waited too long.
const expiryInterval = 250 * time.Millisecond

// startMonitor starts the monitor's goroutine. ctx must never end.
func startMonitor(ctx context.Context, v *Volume, size int64) *volumeMonitor {
	m := &volumeMonitor{v: v, began: time.Now(), failures: make(chan ioFailure, 1), probes: make(chan probeResult, 1),
		fences: make(chan error, 1), retries: make(chan struct{}, 1), quit: make(chan struct{}), ended: make(chan struct{})}
	m.size.Store(size)
	m.probeRequests = make(chan struct{}, 1)
	if v.opts.Unreadable {
		m.probed, m.path.down = DiskStalled, true
		m.publishPathState(nil)
	}
	m.probe()
	go m.run(ctx)
	return m
}

func (m *volumeMonitor) stop() {
	close(m.quit)
	<-m.ended
}

// reportFailure requests a probe of the disk path. It never blocks.
func (m *volumeMonitor) reportFailure(f ioFailure) { trySend(m.failures, f) }

// reportFenced requests a call of Options.Fenced. It never blocks.
func (m *volumeMonitor) reportFenced(err error) { trySend(m.fences, err) }

// scheduleRetry requests a retry of waiting calls and stale images. It never blocks.
func (m *volumeMonitor) scheduleRetry() { trySend(m.retries, struct{}{}) }

// trySend sends x unless the channel is full.
func trySend[T any](to chan T, x T) {
	select {
	case to <- x:
	default:
	}
}

func (m *volumeMonitor) run(ctx context.Context) {
	defer close(m.ended)
	tick := time.NewTimer(m.untilTick())
	retry := time.NewTimer(retryInterval)
	defer tick.Stop()
	defer retry.Stop()
	for retryDue := true; ; {
		select {
		case <-m.quit:
			if m.probing {
				<-m.probes
			}
			return
		case f := <-m.failures:
			m.handleFailure(f)
		case p := <-m.probes:
			m.handleProbe(p)
		case <-m.probeRequests:
			m.probe()
		case err := <-m.fences:
			m.v.opts.Log.Error("the device rejects this node's I/O: the node may have been fenced",
				"volume", m.v.opts.Name, "err", err)
			m.v.opts.Fenced(err)
		case now := <-tick.C:
			wait := m.untilTick()
			tick.Reset(wait)
			m.tick(ctx, now, wait)
		case <-m.retries:
			if !retryDue { // a stream of requests must not keep putting it off
				retry.Reset(retryInterval)
			}
			retryDue = true
		case now := <-retry.C:
			if retryDue = m.retry(ctx, now); retryDue {
				retry.Reset(retryInterval)
			}
		}
		if m.tickPeriod() < m.period {
			tick.Reset(m.untilTick())
		}
	}
}

// tickPeriod returns how often the monitor has to wake. An idle volume wakes only for its probes. I/O that is parked
// in between is noticed long before it expires.
func (m *volumeMonitor) tickPeriod() time.Duration {
	switch {
	case m.path.down:
		return min(expiryInterval, m.v.opts.Probe)
	case m.v.parked.Load() > 0, m.v.opts.Redirected < idleProbe, m.v.locks.isUnsure():
		return expiryInterval
	}
	return idleProbe
}

func (m *volumeMonitor) untilTick() time.Duration {
	m.period = m.tickPeriod()
	return clock.UntilTick(m.period)
}

// tick does the periodic work. The next tick follows after wait.
func (m *volumeMonitor) tick(ctx context.Context, now time.Time, wait time.Duration) {
	m.expire(now)
	m.v.resyncLocks(ctx)
	interval := max(idleProbe, m.v.opts.Probe)
	if m.path.down {
		interval = m.v.opts.Probe
	}
	// The probe is due if the next tick would be too late for it by more than the jitter of timers.
	if m.now()+wait-m.lastProbe > interval+min(m.period, expiryInterval)/2 {
		m.probe()
	}
}

// retry retries waiting calls and stale images, and reports whether any remain.
func (m *volumeMonitor) retry(ctx context.Context, now time.Time) (more bool) {
	if w := m.v.writer; w.wanted.Load() && w.opening.CompareAndSwap(false, true) {
		m.v.workers.run(m.v.writer.open)
	}
	left := m.v.retryDue(now)
	if left > 0 && len(m.v.loadingImages()) > 0 && m.asking.CompareAndSwap(false, true) {
		m.v.workers.run(func() {
			defer m.asking.Store(false)
			m.v.askLoading(ctx)
		})
	}
	stale := len(m.v.staleImages()) > 0
	if stale && m.v.pauseReasons.Load() == 0 && m.reattaching.CompareAndSwap(false, true) {
		m.v.workers.run(func() {
			defer m.reattaching.Store(false)
			m.v.reattach(ctx)
		})
	}
	return left > 0 || stale && m.v.pauseReasons.Load() == 0
}

func (m *volumeMonitor) now() time.Duration { return time.Since(m.began) }

// handleFailure records a failure and starts a probe.
func (m *volumeMonitor) handleFailure(f ioFailure) {
	if faultOf(f.err) == faultMedium {
		return // a medium error shows that the path works
	}
	if f.at != noOffset {
		m.failedOffset = f.at
	}
	m.path.failed(m.now(), f.missed)
	m.publishPathState(nil)
	m.probe()
}

// handleProbe updates the volume's state from a probe's result.
func (m *volumeMonitor) handleProbe(p probeResult) {
	m.probing = false
	was := m.v.writesFail.Load()
	m.path.wrote(was)
	m.path.probed(m.now(), p.endsOK, p.offsetOK)
	if was && !m.path.writesFail {
		m.v.writesFail.Store(false)
	}
	m.probed = p.diskState()
	m.publishPathState(p.err)
	m.reprobesDone.Store(p.reprobes)
	if m.probeAgain {
		m.probeAgain = false
		m.probe()
	}
}

// publishPathState sets or clears NoDiskConnectivity.
func (m *volumeMonitor) publishPathState(cause error) {
	if m.v.setReason(NoDiskConnectivity, m.path.down) {
		m.v.opts.Log.Warn("disk path state changed", "volume", m.v.opts.Name, "up", !m.path.down, "probe", cause)
	}
	m.publishDiskState()
}

// probeSize is the length of each read of a probe.
const probeSize = 4096

// idleProbe is how often a healthy path is probed, since there may be no I/O to reveal its loss.
const idleProbe = 2 * time.Second

// probeDeadline bounds each read of a probe.
const probeDeadline = 5 * time.Second

// maxHeldProbes bounds the probes that the kernel holds, each of which takes a slot of the lane from all volumes. The
// second one tells a single late read from a stalled disk.
const maxHeldProbes = 2

// probe reads the device's start, its end (to detect that it has shrunk) and the offset that failed
// last, as direct I/O would. One probe runs at a time.
func (m *volumeMonitor) probe() {
	if m.probing {
		m.probeAgain = true
		return
	}
	if m.heldProbes.Load() >= maxHeldProbes { // the disk counts as stalled until probeReleased
		return
	}
	buf, free := m.probeBuffer()
	size, reprobes := m.size.Load(), m.reprobes.Load()
	places := []int64{0, max(0, (size-probeSize)&^(probeSize-1)), min(m.failedOffset&^(probeSize-1), max(0, size-probeSize))}
	lane := m.v.opts.Lanes[0]
	op := &uring.Op{Code: uring.Read, File: m.v.file.Load(), Buf: buf, Deadline: probeDeadline}
	op.Urgent, op.Released = true, m.probeReleased // another volume's I/O may fill the lane
	next := 0
	end := func(p probeResult) {
		free()
		p.reprobes = reprobes
		m.probes <- p
	}
	op.Done = func(op *uring.Op) {
		if op.Held {
			m.heldProbes.Add(1)
		}
		next++
		answered := op.Err == nil || next > 1 && errors.Is(op.Err, uring.ErrShort)
		if verify := m.v.opts.Verify; next == 1 && op.Err == nil && verify != nil {
			op.Err = verify(buf)
		}
		switch {
		case op.Err != nil:
			// a medium error proves the path
			end(probeResult{endsOK: next == len(places) || faultOf(op.Err) == faultMedium, answered: answered, err: op.Err})
		case next == len(places) || next == len(places)-1 && places[next] == 0: // the start was read already
			end(probeResult{endsOK: true, offsetOK: true})
		default:
			op.Offset = places[next]
			lane.Submit(op)
		}
	}
	m.probing, m.lastProbe = true, m.now()
	if err := lane.Post(func() { lane.Submit(op) }); err != nil {
		end(probeResult{err: err})
	}
}

// probeReleased is called on the lane when the kernel releases a held probe.
func (m *volumeMonitor) probeReleased() {
	m.heldProbes.Add(-1)
	trySend(m.probeRequests, struct{}{})
}

// probeBuffer returns a buffer for one probe. It does not depend on the pool, which commands that wait for the disk
// can use up.
func (m *volumeMonitor) probeBuffer() (buf []byte, free func()) {
	pool := m.v.opts.Engine.Pool()
	if buf = pool.Get(probeSize); buf != nil {
		return buf, func() { pool.Put(buf) }
	}
	return device.AlignedBuffer(probeSize), func() {}
}

// expire fails parked I/O that has waited longer than Options.Redirected.
func (m *volumeMonitor) expire(now time.Time) {
	if m.v.parked.Load() == 0 || m.v.waitDeadline(now).After(now) {
		return
	}
	for _, im := range m.v.openImages() {
		if im.waiting.Load() > 0 {
			im.unparkAll(now.Add(-m.v.opts.Redirected))
		}
	}
}
