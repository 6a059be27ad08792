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

// WriteSuperblocks makes md write its state to all members, and waits for that. That includes the bad-block logs,
// which md does not store by itself when a write has taken a range off them.
func (a Array) WriteSuperblocks() error {
	status, err := a.Status()
	if err != nil || len(status.Members) == 0 {
		return err
	}
	return a.set(status.Members[0].folder+"/state", "-failfast") // which is never set
}

// Drain returns once the requests that md had admitted before the call have ended. Later ones wait meanwhile.
func (a Array) Drain() error {
	return a.set("suspend_hi", "0") // any other value would leave the writes below it suspended
}

// HoldWrites calls do while no write to r is in flight. Like Drain, it pauses all requests briefly.
func (a Array) HoldWrites(r Range, do func()) error {
	sectors := func(bytes int64) string { return strconv.FormatInt(bytes/sectorSize, 10) }
	err := a.setAll(setting{"suspend_lo", sectors(r.Offset)}, setting{"suspend_hi", sectors(r.end())})
	if err == nil {
		do()
	}
	return errors.Join(err, a.Drain())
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
	// Complete is false if md gave up, because a member failed or no member could read all of some CheckUnit. That
	// unit may be the one just after the range. Checks of smaller ranges cover the rest.
	Complete bool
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
	end := r.Offset + r.Length
	// md calls itself idle while it looks for work, as it does after each action, but refuses a check meanwhile.
	if err := retryWhileBusy(ctx, func() error { return a.startCheck(r) }); err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, a.endCheck()) }()
	if reached, err := a.awaitCheck(ctx, end); !reached {
		return result, err
	}
	counter := attributeReader{array: a}
	different := counter.number("mismatch_cnt") * sectorSize
	if counter.err != nil {
		return result, counter.err
	}
	// md's position also passes units that have failed, and sysfs does not show that md is about to give up. So only
	// a further step proves that the range was complete.
	if end < status.Size {
		if err := a.set("sync_max", strconv.FormatInt((end+CheckUnit)/sectorSize, 10)); err != nil {
			return result, err
		}
		if reached, err := a.awaitCheck(ctx, end+CheckUnit); !reached {
			return result, err
		}
	}
	return CheckResult{Complete: true, Different: different}, nil
}

func (a Array) startCheck(r Range) error {
	status, err := a.Status()
	if err != nil {
		return err
	}
	if status.Action != Idle || !status.settled() || status.inSync() < 2 {
		return ErrCannotCheck
	}
	err = a.setAll(
		setting{"sync_max", "max"},
		setting{"sync_min", strconv.FormatInt(r.Offset/sectorSize, 10)},
		setting{"sync_max", strconv.FormatInt(r.end()/sectorSize, 10)},
		setting{"sync_action", string(Checking)},
	)
	if err != nil {
		return errors.Join(err, a.set("sync_max", "max"))
	}
	return nil
}

// awaitCheck reports whether the check has reached sync_max, where md pauses. At the array's end, md shows no last
// position, but resets sync_max unless it has given up.
func (a Array) awaitCheck(ctx context.Context, limit int64) (reached bool, err error) {
	for {
		r := attributeReader{array: a}
		position := r.number("sync_completed") * sectorSize
		if Action(r.word("sync_action")) != Checking {
			finished := Action(r.word("last_sync_action")) == Checking && r.word("sync_max") == "max"
			return finished, r.err
		}
		if position >= limit {
			return true, nil
		}
		if err := clock.Sleep(ctx, checkPoll); err != nil {
			return false, err
		}
	}
}

// endCheck stops a check that is paused or cancelled, and lifts the limit that would also pause a recovery.
func (a Array) endCheck() (err error) {
	if action, _ := a.get("sync_action"); Action(action) == Checking {
		err = a.set("sync_action", string(Idle))
	}
	return errors.Join(err, a.set("sync_max", "max"))
}
