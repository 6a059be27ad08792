package uring

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// FaultKind is a kind of injected fault.
type FaultKind uint8

// Kinds of faults.
const (
	FaultFail      FaultKind = iota // fails with Plan.Errno, not executed
	FaultLateFail                   // executed, then reported as failed with Plan.Errno
	FaultShort                      // transferred in pieces
	FaultDelay                      // executed after up to Plan.MaxDelay
	FaultTransient                  // returns EAGAIN, EINTR or ECANCELED a few times first
	FaultDrop                       // never executed; completes when it is cancelled
	FaultLose                       // not executed; the kernel holds it until Faulty.Release
	numFaults
)

var faultNames = [numFaults]string{"fail", "late fail", "short", "delay", "transient", "drop", "lose"}

// String returns the name of the kind.
func (k FaultKind) String() string { return faultNames[k] }

// Plan sets which faults are injected and how often.
type Plan struct {
	Seed     uint64
	Rate     [numFaults]float64 // probability of each kind, 0 to 1, together at most 1
	Errno    syscall.Errno      // of failures; default EIO
	MaxDelay time.Duration      // default 10 ms
}

// Faulty is a Submitter that injects faults into a Ring by a seeded plan. It alters the requests to
// the kernel so that they fail, fall short or never complete, which exercises the engine's real
// deadlines, cancellation and continuation. Its methods must be called on the ring's thread.
type Faulty struct {
	next     Submitter
	plan     Plan
	random   *rand.Rand
	lost     []*injectedFault
	injected [numFaults]int
}

// NewFaulty wraps next, which must be a Ring or lead to one.
func NewFaulty(next Submitter, plan Plan) (*Faulty, error) {
	sum := 0.0
	for k, p := range plan.Rate {
		if p < 0 || p > 1 {
			return nil, fmt.Errorf("uring: Plan.Rate of %s is %v: give 0 to 1: %w", FaultKind(k), p, ErrInvalid)
		}
		sum += p
	}
	if sum > 1 {
		return nil, fmt.Errorf("uring: Plan.Rate sums up to %v: give at most 1: %w", sum, ErrInvalid)
	}
	if plan.Errno == 0 {
		plan.Errno = unix.EIO
	}
	plan.MaxDelay = cmp.Or(plan.MaxDelay, 10*time.Millisecond)
	return &Faulty{next: next, plan: plan, random: rand.New(rand.NewPCG(plan.Seed, 0))}, nil
}

// Submit passes op on, perhaps with a fault.
func (f *Faulty) Submit(op *Op) {
	op.fault = f.draw()
	f.next.Submit(op)
}

// Injected returns how many faults of kind k have been injected.
func (f *Faulty) Injected(k FaultKind) int { return f.injected[k] }

// Release makes the kernel return every operation that FaultLose hit.
func (f *Faulty) Release() {
	for _, x := range f.lost {
		if x.ring != nil {
			x.ring.cancelTag(x.tag)
		}
		x.kind = FaultTransient // ends the fault: an operation not yet reported runs now
	}
	f.lost = nil
}

// maxTransients is below maxTries: a transient fault never fails the operation.
const maxTransients = 3

func (f *Faulty) draw() *injectedFault {
	dice := f.random.Float64()
	for k, p := range f.plan.Rate {
		if dice -= p; dice < 0 {
			f.injected[k]++
			return f.newFault(FaultKind(k))
		}
	}
	return nil
}

func (f *Faulty) newFault(k FaultKind) *injectedFault {
	x := &injectedFault{kind: k, errno: f.plan.Errno}
	switch k {
	case FaultTransient:
		x.left = 1 + f.random.IntN(maxTransients)
		x.errno = [...]syscall.Errno{unix.EAGAIN, unix.EINTR, unix.ECANCELED}[f.random.IntN(3)]
	case FaultDelay:
		x.left = 1
		x.wait = sys.NewTimespec(time.Duration(f.random.Int64N(int64(f.plan.MaxDelay))) + 1)
	case FaultDrop, FaultLose:
		x.wait = sys.NewTimespec(endless)
	}
	if k == FaultLose {
		f.lost = append(f.lost, x)
	}
	return x
}

// endless outlives every test; a dropped operation is a timer of that length.
const endless = 1000 * time.Hour

// injectedFault is the fault of one operation.
type injectedFault struct {
	kind  FaultKind
	errno syscall.Errno
	left  int // requests still to be altered
	wait  sys.Timespec
	ring  *Ring
	tag   uint64
}

// clip shortens a request under FaultShort, to whole sectors as a device would.
func (x *injectedFault) clip(p []byte) []byte {
	if x.kind != FaultShort || len(p) <= 512 {
		return p
	}
	return p[:max(len(p)/3&^511, 512)]
}

// alter replaces the operation's request with one that produces the fault.
func (x *injectedFault) alter(r *Ring, op *Op, e *sys.SQE) {
	switch x.kind {
	case FaultFail:
		e.Nop()
	case FaultTransient:
		if x.left > 0 {
			e.Nop()
		}
	case FaultDelay:
		if x.left > 0 {
			e.Timeout(&x.wait)
		}
	case FaultDrop, FaultLose:
		x.ring, x.tag = r, r.tag(op.slot)
		e.Timeout(&x.wait)
	}
}

// result returns the result to use instead of the kernel's.
func (x *injectedFault) result(res int32) int32 {
	switch x.kind {
	case FaultFail, FaultLateFail:
		return -int32(x.errno)
	case FaultTransient:
		if x.left--; x.left >= 0 {
			return -int32(x.errno)
		}
	case FaultDelay:
		if x.left--; x.left >= 0 && res == -int32(unix.ETIME) {
			return -int32(unix.EAGAIN)
		}
	}
	return res
}

// ignoresCancel reports whether cancel requests are withheld from the operation. x may be nil.
func (x *injectedFault) ignoresCancel() bool { return x != nil && x.kind == FaultLose }
