package scsi

import (
	"bytes"
	"slices"
	"time"
)

// A command waits for its unit's Throttle in the transport, before it has a buffer and before it
// enters the task set. The transport calls MayWait, and if that reports true BeginWait, then Delay
// until it returns 0 or WaitLimit has passed, then EndWait and Execute.

// Throttle limits the rate of a unit's commands. Its methods are called on any lane and do not block.
type Throttle interface {
	// Charge counts one command of n bytes, and returns its place behind all that were charged before.
	Charge(n int64) Turn
	// Delay returns how long a turn is away at the present rate, or 0 if it has come.
	Delay(t Turn) time.Duration
	// Waited reports that a command has waited for d and runs now, whether its turn has come or not.
	Waited(t Turn, d time.Duration)
}

// Turn is a place in a Throttle's order: the totals that were charged before a command.
type Turn struct{ Commands, Bytes float64 }

const (
	// MaxThrottleWait bounds a command's wait for its turn. Hosts give a command 30 s, and sanlock 10 s.
	MaxThrottleWait = 8 * time.Second
	// urgentWait is that bound for HEAD OF QUEUE, and for COMPARE AND WRITE, which carries heartbeats.
	urgentWait = time.Second
)

// SetThrottle limits the unit's commands by t; nil removes the limit. Any goroutine may call it.
func (lu *LogicalUnit) SetThrottle(t Throttle) {
	if t == nil {
		lu.throttle.Store(nil)
		return
	}
	lu.throttle.Store(&t)
}

// charge counts a step of a copy, for which later commands wait.
func (lu *LogicalUnit) charge(n int64) {
	if t := lu.throttle.Load(); t != nil {
		(*t).Charge(n)
	}
}

// costKind says how many bytes a command counts as.
type costKind uint8

const (
	costFree    costKind = iota // it is not counted at all
	costRange                   // the blocks that the CDB names
	costCompare                 // its data: the blocks are read and written
	costSame                    // like costRange, or like costUnmap if it unmaps
	costUnmap                   // none: no data moves
	costCopy                    // none; each step is charged to the unit that it reads or writes
)

// costKinds is indexed by operation code.
var costKinds = [256]costKind{
	0x08: costRange, 0x28: costRange, 0xA8: costRange, 0x88: costRange, // READ
	0x0A: costRange, 0x2A: costRange, 0xAA: costRange, 0x8A: costRange, // WRITE
	0x2E: costRange, 0xAE: costRange, 0x8E: costRange, // WRITE AND VERIFY
	0x2F: costRange, 0xAF: costRange, 0x8F: costRange, // VERIFY
	0x8B: costRange, // ORWRITE
	0x89: costCompare, 0x41: costSame, 0x93: costSame, 0x42: costUnmap, opThirdPartyCopyOut: costCopy,
}

// cost returns the bytes that the command counts as. A range that is too long is cut, since the
// command will be refused.
func (c *Command) cost(data []byte) int64 {
	switch costKinds[c.CDB[0]] {
	case costRange:
		return min(c.cdbRange().bytes(), MaxTransfer)
	case costCompare:
		return int64(c.Length)
	case costSame:
		if c.CDB[1]&0x08 == 0 || !allZero(data) {
			return min(c.cdbRange().bytes(), maxWriteSameBlocks*blockSize)
		}
	}
	return 0
}

// throttleWait is the state of a command from BeginWait on.
type throttleWait struct {
	itl         *itlNexus    // nil if the command does not wait
	aborts      uint32       // itl.aborts at the beginning
	unrequested uint32       // itl.unrequested at the beginning
	unit        *LogicalUnit // whose Throttle it waits for; nil if it only keeps its place
	bytes       int64
	throttle    Throttle // that has given the turn
	turn        Turn
}

// MayWait reports, after Decode, whether a Throttle may apply to the command. The first command of
// a nexus to a unit does not wait: it gets a unit attention.
func (c *Command) MayWait() bool {
	it := c.Nexus.existingITL(c.LUN)
	return it != nil && (it.lu.throttle.Load() != nil || costKinds[c.CDB[0]] == costCopy)
}

// CostsByData reports whether BeginWait needs all of the command's Data-Out.
func (c *Command) CostsByData() bool {
	kind := costKinds[c.CDB[0]]
	return kind == costCopy || kind == costSame
}

// BeginWait reports whether a Throttle applies. A command to which none applies may wait too, to
// keep its place behind others. data is the Data-Out that has arrived.
func (c *Command) BeginWait(data []byte) (limited bool) {
	it := c.Nexus.existingITL(c.LUN)
	if it == nil {
		return false
	}
	c.wait = throttleWait{itl: it, aborts: it.aborts, unrequested: it.unrequested, bytes: c.cost(data)}
	switch kind := costKinds[c.CDB[0]]; {
	case kind == costFree || c.spec == nil:
	case kind == costCopy:
		c.wait.unit = c.limitedCopyUnit(data)
	case it.lu.throttle.Load() != nil:
		c.wait.unit = it.lu
	}
	return c.wait.unit != nil
}

// limitedCopyUnit returns the first of a copy's units that has a Throttle, or nil.
func (c *Command) limitedCopyUnit(data []byte) *LogicalUnit {
	list, v := parseCopyList(data, be32(c.CDB[10:]))
	if v.status != Good {
		return nil
	}
	units := c.target.resolveCopyUnits(list, c.Nexus.initiator)
	i := slices.IndexFunc(units, func(lu *LogicalUnit) bool { return lu != nil && lu.throttle.Load() != nil })
	if i < 0 {
		return nil
	}
	return units[i]
}

// WaitLimit returns the time after which the command runs although its turn has not come.
func (c *Command) WaitLimit() time.Duration {
	if c.Attr == HeadOfQueue || costKinds[c.CDB[0]] == costCompare {
		return urgentWait
	}
	return MaxThrottleWait
}

// Delay returns how long the command has yet to wait. The first call charges it. The answer holds
// for the present rate, so the transport asks again soon.
func (c *Command) Delay() time.Duration {
	w := &c.wait
	if w.unit == nil || w.aborts != w.itl.aborts || c.target.unitAt(c.LUN) != w.itl.lu {
		return 0
	}
	if w.throttle == nil {
		t := w.unit.throttle.Load()
		if t == nil {
			return 0
		}
		w.throttle = *t
		w.turn = w.throttle.Charge(w.bytes)
	}
	return w.throttle.Delay(w.turn)
}

// EndWait ends a wait of d. It reports false if the task set was aborted meanwhile, as PREEMPT AND
// ABORT does without the transport: the command must not be executed then.
func (c *Command) EndWait(d time.Duration) (execute bool) {
	w := &c.wait
	if w.throttle != nil {
		w.throttle.Waited(w.turn, d)
	}
	return w.itl == nil || w.aborts == w.itl.aborts
}

// AbortedByServer reports whether only LogicalUnit.AbortAll has aborted the waiting command. The transport then ends
// the command with TASK ABORTED whatever TAS is.
func (c *Command) AbortedByServer() bool {
	w := &c.wait
	return w.itl != nil && w.itl.aborts != w.aborts && w.itl.aborts-w.aborts == w.itl.unrequested-w.unrequested
}

// waitedForOther reports whether the command has waited while its LUN was given to another disk.
// REPORT LUNS does not wait, so it may have uncovered that disk since.
func (c *Command) waitedForOther(m *lunMapping) bool {
	return c.wait.itl != nil && !bytes.Equal(c.wait.itl.lu.opts.NAA, m.lu.opts.NAA)
}
