package uring

import (
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// With a short queue, each command waits for two wake-ups of the ring's thread: when it arrives and
// when the disk is done. A ring therefore busy-waits briefly before it sleeps. That pays only if a
// wait is not much longer than the wake-up that it saves, so each wait earns a fixed allowance and is
// charged with its length. A ring spins while it has credit and few operations in flight. It sleeps
// with a light load, a slow disk or a deep queue.

const (
	// defaultSpin is longer than an SSD takes for a block, or a busy initiator between a response
	// and its next command, yet short enough that a wasted spin costs little.
	defaultSpin = 200 * time.Microsecond
	// maxSpinDepth is the most operations in flight with which a ring spins. With more, it is seldom idle.
	maxSpinDepth = 8
	// waitAllowance is the longest mean wait with which a ring spins. A command waits twice, so that takes
	// about 7,000 commands a second.
	waitAllowance = 60 * time.Microsecond
	// maxCharge keeps a single slow command from ending the spinning.
	maxCharge = 500 * time.Microsecond
	// A ring spins with a credit of spinAfter or more. Earning that takes dozens of waits, so a deep queue
	// that drains for a moment does not start it.
	spinAfter = 2 * time.Millisecond
	maxCredit = 2 * spinAfter
	// spinYield is the interval at which a spinning ring yields its CPU to other runnable work: the
	// kernel's I/O worker, softirqs, a local initiator.
	spinYield = 5 * time.Microsecond
	// maxYield is longer than any work on behalf of this ring keeps the CPU. A longer yield shows a
	// competing thread, from which a sleeping ring regains the CPU sooner than a spinning one.
	// Spinning then pauses for minPause, and four times as long each time this recurs within
	// contentionPeriod. A single stall, such as a hypervisor's, costs almost nothing.
	maxYield         = 500 * time.Microsecond
	minPause         = time.Millisecond
	maxPause         = 256 * time.Millisecond
	contentionPeriod = 10 * time.Millisecond
)

// spinPolicy decides from a ring's past waits whether the next one spins.
type spinPolicy struct {
	limit  time.Duration // longest spin; 0: never spin
	credit time.Duration // see waitAllowance
	began  time.Duration // start of the current wait; 0 if there is none that counts
	pause  time.Duration // length of the last pause
	resume time.Duration // end of the last pause
}

// begin records the start of a wait and reports whether to spin.
func (s *spinPolicy) begin(now time.Duration, inFlight int) bool {
	if inFlight > maxSpinDepth {
		s.credit, s.began = 0, 0
		return false
	}
	if s.began == 0 {
		s.began = now
	}
	return s.credit >= spinAfter && now >= s.resume && now-s.began < s.limit
}

// end records the end of a wait.
func (s *spinPolicy) end(now time.Duration) {
	if s.began == 0 {
		return
	}
	charge := min(now-s.began, maxCharge)
	s.credit = min(max(s.credit+waitAllowance-charge, 0), maxCredit)
	s.began = 0
}

// yielded records the duration of a yield and pauses spinning after a long one.
func (s *spinPolicy) yielded(from, to time.Duration) {
	if to-from <= maxYield {
		return
	}
	if from-s.resume > contentionPeriod {
		s.pause = 0
	}
	s.pause = min(max(4*s.pause, minPause), maxPause)
	s.resume = to + s.pause
}

// newSpinPolicy returns the policy for o. Rings spin only if they leave a CPU for other threads.
func newSpinPolicy(o *Options) spinPolicy {
	if o.Spin < 0 || o.Rings >= runtime.NumCPU() {
		return spinPolicy{}
	}
	return spinPolicy{limit: o.Spin}
}

// AddPending adds n, which may be negative, to the number of operations that the ring awaits from another machine.
// Like operations in the kernel, they keep a ring with a deep queue from spinning.
func (r *Ring) AddPending(n int) { r.pending += n }

// spin busy-waits for work if the policy allows it, and reports whether work arrived.
func (r *Ring) spin() bool {
	s := &r.spinPolicy
	if s.limit == 0 || !r.keepsP || !s.begin(r.engine.now(), r.inKernel-r.heldOps+r.pending) {
		return false
	}
	r.spins++
	if r.sys.Pending() > 0 {
		r.submitSQEs(false)
	}
	last := s.began - spinYield // yield at once, to a thread that our I/O may have woken
	for now := s.began; now-s.began < s.limit; now = r.engine.now() {
		if r.sys.Ready() > 0 || r.sys.NeedsEnter() || r.mail.waiting.Load() {
			return true
		}
		if now-last < spinYield {
			continue
		}
		_, _, _ = syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		last = r.engine.now()
		s.yielded(now, last)
	}
	return false
}
