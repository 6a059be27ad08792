package md

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"lunar/internal/clock"
)

// SetResyncLimit limits recoveries, resyncs and checks to limit bytes per second, until the array stops. Beside other
// I/O, md slows down, but keeps an eighth of the limit.
func (a Array) SetResyncLimit(limit int64) error {
	if limit <= 0 || limit >= 1<<40 {
		return fmt.Errorf("a resync cannot be limited to %d bytes per second", limit)
	}
	kib := func(bytes int64) string { return strconv.FormatInt(max(bytes>>10, 1), 10) }
	return a.setAll(setting{"sync_speed_max", kib(limit)}, setting{"sync_speed_min", kib(limit / 8)})
}

// WriteSuperblocks makes md write its state to all members, and waits for that. md does not do so by itself when a write
// has taken a range off the bad-block log, so after a crash the range would be unreadable again.
func (a Array) WriteSuperblocks() error {
	status, err := a.Status()
	if err != nil || len(status.Members) == 0 {
		return err
	}
	return a.set(status.Members[0].folder+"/state", "-failfast") // which is never set
}

// withoutSync interrupts the background work for a change that md refuses meanwhile. A recovery or resync then
// continues where it was, and a check ends.
func (a Array) withoutSync(change func() error) error {
	if err := a.set("sync_action", "frozen"); err != nil {
		return err
	}
	err := change()
	return errors.Join(err, a.set("sync_action", string(Idle)))
}

// CheckUnit is the amount that md compares at once, and the alignment of a check's range.
const CheckUnit = 64 << 10

// ErrCannotCheck means that fewer than two members are in sync, or that the array is not idle. With one member, md
// would read nothing.
var ErrCannotCheck = errors.New("a check needs two copies in sync and no resync under way")

// CheckResult is the outcome of Check.
type CheckResult struct {
	// End is the offset up to which the range was checked for certain. A check ends early when a member fails, when
	// the array is changed, and at a CheckUnit that no member can read completely.
	End int64
	// Different counts the bytes of each CheckUnit in which a member differed from the first, or could not be read. md
	// does not say where they are. A second check tells the two apart, and checks of parts find the place.
	Different int64
}

const checkPoll = 20 * time.Millisecond

// Check reads a range from all members that are in sync, and compares them. It rewrites unreadable sectors from another
// member, and leaves other differences alone. Status shows its progress. Cancel it before changing the array.
func (a Array) Check(ctx context.Context, r Range) (result CheckResult, err error) {
	status, err := a.Status()
	if err != nil {
		return result, err
	}
	if r.Offset < 0 || r.Length <= 0 || r.Length > status.Size-r.Offset || (r.Offset|r.Length)%CheckUnit != 0 {
		return result, fmt.Errorf("%d bytes at %d are not a range of %s that can be checked", r.Length, r.Offset, a)
	}
	if status.Action != Idle || !status.settled() || status.inSync() < 2 {
		return result, ErrCannotCheck
	}
	defer func() { err = errors.Join(err, a.endCheck()) }()
	end := r.Offset + r.Length
	err = a.setAll(
		setting{"sync_max", "max"},
		setting{"sync_min", strconv.FormatInt(r.Offset/sectorSize, 10)},
		setting{"sync_max", strconv.FormatInt(end/sectorSize, 10)},
		setting{"sync_action", string(Checking)},
	)
	if err != nil {
		return result, err
	}
	for {
		result, over, err := a.checkProgress(r.Offset, end)
		if over || err != nil {
			return result, err
		}
		if err := clock.Sleep(ctx, checkPoll); err != nil {
			return result, err
		}
	}
}

// checkProgress reports whether the check is over. md pauses a check at sync_max. If the check reaches the array's end,
// md resets sync_max instead. If it is interrupted, md leaves its last checkpoint in sync_min.
func (a Array) checkProgress(start, end int64) (result CheckResult, over bool, err error) {
	r := attributeReader{array: a}
	position := r.number("sync_completed") * sectorSize
	running := Action(r.word("sync_action")) == Checking
	switch {
	case running:
		result.End = position
	case Action(r.word("last_sync_action")) != Checking: // a recovery has taken its place, and has reset the count
		return CheckResult{End: start}, true, r.err
	case r.word("sync_max") == "max":
		result.End = end
	default:
		result.End = r.number("sync_min") * sectorSize
	}
	result.End = min(max(result.End, start), end)
	result.Different = r.number("mismatch_cnt") * sectorSize
	return result, !running || result.End == end, r.err
}

// endCheck stops a check that is paused or cancelled, and lifts the limit that would also pause a recovery.
func (a Array) endCheck() (err error) {
	if action, _ := a.get("sync_action"); Action(action) == Checking {
		err = a.set("sync_action", string(Idle))
	}
	return errors.Join(err, a.set("sync_max", "max"))
}
