package failover

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/volumes"
	"lunar/datapath/filesystem"
)

// The check and repair of a file system are a step of a takeover: after the previous coordinator
// was fenced or has handed over, and before the mount. No other node can have the volume mounted
// then, and the next one to take over fences this node first.
//
// The volume's record marks a repair that has begun to write. It is completed before any mount, by
// this node or, if it is interrupted, by the next coordinator.
//
// An interrupted tool cannot write later. It dies with its daemon, which the guard kills at the
// deadline or, on request, before another node may mount. The tool opens the device exclusively,
// and the guard checks that nobody has it open. A tool that would leave dirty pages behind (see
// filesystem.Type.RepairsUncached) is not run on a volume that several nodes share.

// RepairRequest is a user's request to check a volume and possibly repair it.
type RepairRequest struct {
	Request  api.Repair
	Progress func(api.RepairStep) // must not block
	Ctx      context.Context      //nolint:containedctx // the client's; it cancels a check, but not a repair
	Limit    time.Duration        // longest pause of I/O, unless Request.Wait is set
	Done     chan struct{}        // closed when the takeover has succeeded or failed

	// The Participant owns these fields until Done is closed.
	PausedAt   time.Time // when the handover paused I/O; zero if it was paused already
	Result     api.RepairResult
	Unfinished bool  // a repair has begun to write and is not complete
	Err        error // of the check or repair
	MountErr   error // of the takeover
}

// RequestRepair makes this node hand the volume over to itself, and run req between unmount and
// mount. If the node is not the coordinator, req runs when it next wins a term.
func (pt *Participant) RequestRepair(req *RepairRequest) error {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.repair != nil {
		return api.Errorf(api.Busy, "volume %s is already being checked", pt.v.Name())
	}
	pt.repair = req
	if pt.own.isServing() {
		pt.handOverDue = pt.handOverForCheck(pt.own)
	}
	pt.kick()
	return nil
}

func (pt *Participant) handOverForCheck(own *mountedTerm) *handOverRequest {
	return &handOverRequest{own.term, pt.mgr.deps.Node, "for its check"}
}

// CancelRepair withdraws req. It reports false if req has begun already.
func (pt *Participant) CancelRepair(req *RepairRequest) bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.repair != req || pt.repairing {
		return false
	}
	pt.repair = nil
	pt.callOffIfVoid()
	return true
}

// markIOPaused records in a pending RepairRequest when I/O was paused.
func (pt *Participant) markIOPaused(began time.Time) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.repair != nil {
		pt.repair.PausedAt = began
	}
}

// repairIfDue runs a requested check, or completes an interrupted repair. If it returns an error,
// the volume must not be mounted.
func (pt *Participant) repairIfDue(ctx context.Context, att *volumes.Attachment, t *elections.Term) error {
	pt.cleanLog = ""
	record, err := pt.mgr.deps.DB.Volume(ctx, pt.v.ID)
	if err != nil {
		return err
	}
	pt.mu.Lock()
	req := pt.repair
	pt.repairing = req != nil || record.PendingRepair != nil
	pt.mu.Unlock()
	if err := pt.confirmOwner(ctx, att, &record); err != nil {
		if req != nil {
			req.Err = err
		}
		return err
	}
	if !pt.repairing {
		return nil
	}
	checker := &fsChecker{mgr: pt.mgr, v: pt.v, log: pt.log, recordEvent: pt.recordEvent}
	if req == nil {
		return checker.resumeRepair(ctx, att, t, *record.PendingRepair)
	}
	req.Unfinished = record.PendingRepair != nil
	if req.Err = checker.check(ctx, att, t, req, record.PendingRepair); req.Unfinished || ctx.Err() != nil {
		return req.Err
	}
	pt.cleanLog = checker.cleanLog
	return nil
}

// completeRepair reports the takeover's result to the RepairRequest that ran in it, if any.
func (pt *Participant) completeRepair(err error) {
	pt.mu.Lock()
	req := pt.repair
	begun := pt.repairing
	pt.repairing = false
	if begun {
		pt.repair = nil
	}
	pt.mu.Unlock()
	if begun && req != nil {
		req.MountErr = err
		close(req.Done)
	}
}

// Values of api.RepairStep.Phase.
const (
	PhaseEstimate   = "estimate"
	PhaseRedirect   = "redirect"
	PhaseCheck      = "check"
	phaseRepair     = "repair"
	PhaseMount      = "mount"
	PhaseDefragment = "defragment"
	PhaseTrim       = "trim"
)

func (req *RepairRequest) progressOf(phase string) filesystem.ProgressFunc {
	return func(step string) { req.Progress(api.RepairStep{Phase: phase, Text: step}) }
}

// timeLeft returns how much longer I/O may stay paused, and whether there is a limit at all.
func (req *RepairRequest) timeLeft() (d time.Duration, limited bool) {
	if req.Request.Wait || req.PausedAt.IsZero() {
		return 0, false
	}
	return req.Limit - time.Since(req.PausedAt), true
}

// RepairWaitLimit is how long a check may pause I/O. I/O fails after a minute without a
// coordinator, and the mount needs part of that.
const RepairWaitLimit = 40 * time.Second

// Repairing reports whether a check or a repair may be at work on the device.
func (pt *Participant) Repairing() bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.repairing
}
