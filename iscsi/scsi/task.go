package scsi

import "sync/atomic"

// taskState is the state of a task in its task set.
type taskState uint8

const (
	taskIdle        taskState = iota // not in the task set
	taskDormant                      // waits for older tasks (SAM-5 §8.8.2)
	taskEnabled                      // executes
	taskWaiting                      // waits for the transport between two pieces
	taskUnconfirmed                  // waits for the transport between two steps: see Command.Confirm
	taskEnding                       // has its result, and waits for its pieces at the backend
)

// stepFunc does one bounded step of a long command: it issues one backend call, with c.ioDone, or
// several that end as one (unmapGroup), and returns true; or it sets the command's result and returns false.
type stepFunc func(c *Command) bool

// task is the device server's state of a Command. The closures are made once per Command.
type task struct {
	target *Target
	lu     *LogicalUnit // nil where the LUN has no logical unit
	itl    *itlNexus
	spec   *commandSpec

	next, prev *Command // link the tasks of an itlNexus
	state      taskState
	arrived    uint64 // on arrivalClock
	oversize   bool
	aborted    bool
	abortFlag  atomic.Bool  // a copy of aborted for the Canceller
	lastUnit   *LogicalUnit // the unit of the last backend call; a copy uses several
	silent     bool
	wait       throttleWait
	waiters    []*taskWaitGroup // task management functions that wait for the task to end

	portRefused bool // its sense data is senseUnavailable

	// ioDone and comparedDone are the done callbacks for backend calls.
	ioDone       func(error)
	comparedDone func(int, error)
	onIODone     func(c *Command, err error)
	step         stepFunc
	stepping     bool // step is running, so a completion is only recorded
	stepped      bool
	stepErr      error
	mismatch     int // comparedDone's index

	// State of multi-step commands: the range still to do, in bytes, and buffers to give back.
	offset, left int64
	chunk        int
	buffers      [2][]byte
	cursor       int // offset in Data
	piece, moved int // bytes of the present piece of the transfer, and of those before
	retries      int // of an optimistic read-modify-write
	senseBytes   [senseLength]byte

	pipeline        *piecePipeline
	piecesAtBackend int
}

// begin makes the state ready for a new CDB.
func (c *Command) begin(t *Target) {
	if c.ioDone == nil {
		c.ioDone = c.backendDone
		c.comparedDone = c.backendCompared
	}
	c.target, c.lu, c.itl, c.lastUnit = t, nil, nil, nil
	c.spec, _ = commands.find(&c.CDB)
	c.state, c.oversize, c.aborted, c.silent = taskIdle, false, false, false
	c.abortFlag.Store(false)
	c.arrived = arrivalClock.Load()
	c.waiters, c.onIODone, c.step = nil, nil, nil
	c.stepping, c.stepped, c.stepErr = false, false, nil
	c.offset, c.left, c.cursor, c.retries, c.chunk = 0, 0, 0, 0, 0
	c.piece, c.moved, c.PieceBuffers = 0, 0, nil
	if c.wait.itl != nil {
		c.wait = throttleWait{}
	}
	c.Count, c.Status, c.Sense = 0, Good, nil
}

// backendOf returns the unit's Backend, with its next operation tied to this command's abort flag.
func (c *Command) backendOf(lu *LogicalUnit) Backend {
	if lu.canceller != nil {
		c.lastUnit = lu
		lu.canceller.For(c.Lane, &c.abortFlag)
	}
	return lu.backend
}

// backendDone receives every backend completion that carries only an error.
func (c *Command) backendDone(err error) {
	if c.stepping {
		c.stepped, c.stepErr = true, err
		return
	}
	c.onIODone(c, err)
}

func (c *Command) backendCompared(mismatch int, err error) {
	c.mismatch = mismatch
	c.backendDone(err)
}

// runSteps repeats step until it has nothing left, the backend fails or the task is aborted; then
// the command completes. Backends that complete at once do not deepen the stack.
func (c *Command) runSteps(step stepFunc) {
	c.step, c.onIODone = step, continueSteps
	continueSteps(c, nil)
}

func continueSteps(c *Command, err error) {
	for {
		if err != nil {
			c.rejectError(err)
			return
		}
		c.stepping, c.stepped = true, false
		more := !c.aborted && c.step(c)
		c.stepping = false
		if !more {
			c.complete()
			return
		}
		if !c.stepped {
			return
		}
		err = c.stepErr
	}
}

// getBuffer fills slot 0 or 1 with a pool buffer, which complete frees. It returns nil if the pool
// is empty.
func (c *Command) getBuffer(slot, n int) []byte {
	c.buffers[slot] = c.target.opts.Buffers.Get(n)
	return c.buffers[slot]
}

func (c *Command) returnBuffers() {
	for i, b := range c.buffers {
		if b != nil {
			c.target.opts.Buffers.Put(b)
			c.buffers[i] = nil
		}
	}
}

// good completes the command with GOOD.
func (c *Command) good() { c.complete() }

// reply completes a DataIn command with data, cut to what the CDB allows.
func (c *Command) reply(data []byte) {
	c.Length = min(c.Length, len(data))
	c.Count = copy(c.Data, data[:c.Length])
	c.complete()
}

// fail sets CHECK CONDITION with s without completing the command. A stepFunc then returns false.
func (c *Command) fail(s senseData) {
	c.Status = CheckCondition
	c.recordPortRefusal(s)
	descriptor := c.lu != nil && c.lu.modes().descriptorSense
	c.Sense = s.encode(c.senseBytes[:], descriptor)
	if c.Direction == DataIn {
		c.Count, c.Length = 0, c.moved
	}
}

// reject completes the command with CHECK CONDITION and s.
func (c *Command) reject(s senseData) {
	c.fail(s)
	c.complete()
}

// rejectStatus completes the command with a status that has no sense data.
func (c *Command) rejectStatus(status Status) {
	c.Status = status
	if c.Direction == DataIn {
		c.Count, c.Length = 0, c.moved
	}
	c.complete()
}

// rejectError completes the command with the status and sense data for a Backend's error.
func (c *Command) rejectError(err error) {
	status, s := backendFailure(err, c.spec.has(writesMedium))
	if c.spec.has(notIdempotent) && inDoubt(err) {
		status, s = CheckCondition, senseOutcomeUnknown
	}
	if status != CheckCondition {
		c.rejectStatus(status)
		return
	}
	c.reject(s)
}

// complete ends the current piece and, unless another follows, the task: it leaves the task set,
// Done is called, and waiting task management functions are notified.
func (c *Command) complete() {
	c.returnBuffers()
	if c.awaitPiece() {
		return
	}
	if c.piecesAtBackend > 0 {
		c.state = taskEnding // pieceDone calls complete again
		return
	}
	if c.aborted {
		c.Status, c.Sense, c.Count = TaskAborted, nil, 0
	}
	it, waiters, lane := c.itl, c.waiters, c.Lane
	ordered := it != nil && it.ordered > 0
	if c.state != taskIdle {
		it.remove(c)
	}
	c.waiters = nil
	c.Done(c)
	for _, w := range waiters {
		w.done(lane)
	}
	if ordered {
		it.dispatch()
	}
}
