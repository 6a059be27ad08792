package volume

import (
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// Unit is an Image for initiators, which also have paths through other nodes. A change that has
// waited longer than MaxWriteWait is not executed but fails with ErrLate. An initiator that is
// still connected sends it again. One that has given this node up has repeated it elsewhere, and
// may have written newer data since.
type Unit struct{ *Image }

// MaxWriteWait is how long an initiator's write may wait, in a takeover for example, and still be
// executed. It must be shorter than any initiator's path timeout: 5 s on Linux, more on others.
const MaxWriteWait = 3 * time.Second

// ErrLate means that a command was not executed, or only in part, and should be sent again.
var ErrLate = fmt.Errorf("the command waited so long that its initiator may have aborted it: %w", unix.EBUSY)

// Read is a cancellable Image.Read.
func (u Unit) Read(lane int, p []byte, off int64, done func(error)) {
	u.begin(lane, u.v.freeLists[lane].timer.Take(), p, off, false, false, u.nextLimit(lane, 0), done)
}

// Write is Image.Write within MaxWriteWait. The time that a failing disk took counts too.
func (u Unit) Write(lane int, p []byte, off int64, fua bool, done func(error)) {
	u.begin(lane, u.v.freeLists[lane].timer.Take(), p, off, true, fua, u.nextLimit(lane, MaxWriteWait).started(), done)
}

// Flush is a cancellable Image.Flush.
func (u Unit) Flush(lane int, done func(error)) { u.flush(lane, u.nextLimit(lane, 0), done) }

// Unmap is Image.Unmap within MaxWriteWait.
func (u Unit) Unmap(lane int, off, n int64, done func(error)) {
	u.unmap(lane, off, n, u.nextLimit(lane, MaxWriteWait), done)
}

// CompareAndWrite is Image.CompareAndWrite within MaxWriteWait. It fails with protocol.ErrOutcome
// if an earlier try may have taken effect.
func (u Unit) CompareAndWrite(lane int, expect, data []byte, off int64, fua bool, done func(miscompare int, err error)) {
	u.compareAndWrite(lane, expect, data, off, fua, u.nextLimit(lane, MaxWriteWait), done)
}

// CopyFrom is Image.CopyFrom within MaxWriteWait. src is a Unit.
func (u Unit) CopyFrom(lane int, src any, srcOff, dstOff, n int64, done func(error)) {
	if from, ok := src.(Unit); ok {
		src = from.Image
	}
	u.copyFrom(lane, src, srcOff, dstOff, n, u.nextLimit(lane, MaxWriteWait), done)
}

// waitLimit says how long an operation may wait and still be executed. The zero value sets no
// limit.
type waitLimit struct {
	maxWait time.Duration
	since   time.Time    // zero: it has not waited yet
	aborted *atomic.Bool // true once it is cancelled; may be nil
}

// started returns the limit with its time running, from now unless it already was.
func (p waitLimit) started() waitLimit {
	if p.maxWait > 0 && p.since.IsZero() {
		p.since = time.Now()
	}
	return p
}

func (p waitLimit) expired() bool {
	return p.cancelled() || p.maxWait > 0 && !p.since.IsZero() && time.Since(p.since) > p.maxWait
}

// ofTransfer returns the limit for a coordinator on this node. The time must be running.
func (p waitLimit) ofTransfer() protocol.Limit {
	if p.maxWait == 0 {
		return protocol.Limit{Aborted: p.aborted}
	}
	return protocol.Limit{Deadline: p.since.Add(p.maxWait), Aborted: p.aborted}
}

// ofTry returns the limit for one try of a change. A program's change may wait longer, but each try
// gets a deadline too: it must not outlast its node, whose locks then pass to others.
func (p waitLimit) ofTry() protocol.Limit {
	limit := p.ofTransfer()
	if limit.Deadline.IsZero() {
		limit.Deadline = time.Now().Add(MaxWriteWait)
	}
	return limit
}

func (p waitLimit) cancelled() bool { return p.aborted != nil && p.aborted.Load() }

func (im *Image) lateError() error { return fmt.Errorf("image %s: %w", im.path, ErrLate) }
