package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// fsChecker checks and repairs the file system of a volume that no node has mounted.
type fsChecker struct {
	mgr         *Manager
	v           *volumes.Volume
	log         *slog.Logger
	recordEvent func(ctx context.Context, kind string, epoch uint64, text string)

	cleanLog string // for coordinator.Options.CleanLog, after a repair that was not resumed
}

// repairTimeFactor estimates the longest duration of the confirming check, the repair and its final check, as a
// multiple of the first check's. The value is empirical.
const repairTimeFactor = 5

// RepairTime returns the longest expected duration of a repair that follows a check of the given duration.
func RepairTime(check time.Duration) time.Duration { return repairTimeFactor*check + time.Second }

// check checks the file system and, if req allows, repairs it. If pending is not nil, it completes
// that interrupted repair instead.
func (c *fsChecker) check(
	ctx context.Context, att *volumes.Attachment, t *elections.Term, req *RepairRequest, pending *records.PendingRepair,
) error {
	if pending != nil {
		req.Result.Checked = true
		req.Result.Damaged = true
		return c.repair(ctx, att, t, req, &checkOutcome{discardLog: pending.Force})
	}
	out, err := c.examine(ctx, att, req)
	if err != nil {
		return err
	}
	repairs := !req.Request.CheckOnly && (out.Damaged || out.mountErr != nil)
	var tooLong error
	if repairs {
		tooLong = c.checkDuration(req, out.took)
	}
	if repairs && tooLong == nil && out.Damaged && len(out.Unreadable) == 0 { // bad sectors need --force
		req.progressOf(PhaseCheck)("confirming the damage")
		if out, err = c.examine(ctx, att, req); err != nil {
			return err
		}
	}
	out.report(&req.Result)
	switch {
	case !repairs || !out.Damaged && out.mountErr == nil:
		return nil
	case !out.Damaged && !req.Request.Force:
		return c.refuseUndamaged(out)
	case len(out.Unreadable) > 0 && !req.Request.Force:
		return c.refuseBadSectors(out.Unreadable)
	case tooLong != nil:
		return tooLong
	}
	return c.repair(ctx, att, t, req, out)
}

// checkOutcome is what a repair needs to know about the check before it.
type checkOutcome struct {
	filesystem.Findings

	took       time.Duration
	mountErr   error // why the log could not be replayed
	discardLog bool  // an interrupted repair has begun to discard the log
	cleared    bool  // bad sectors were overwritten since the check
}

func (out *checkOutcome) report(r *api.RepairResult) {
	r.Checked = true
	r.Damaged = out.Damaged
	r.Findings = out.Lines
	r.More = out.More
	for _, bad := range out.Unreadable {
		r.UnreadableBytes += bad.Len
	}
}

// examine replays the log and checks the file system. It returns an error unless it has a verdict.
func (c *fsChecker) examine(ctx context.Context, att *volumes.Attachment, req *RepairRequest) (*checkOutcome, error) {
	out := &checkOutcome{mountErr: c.replayLog(ctx, att)}
	if err := c.runCheck(ctx, att, req, out); err != nil {
		return nil, err
	}
	if out.mountErr == nil {
		return out, nil
	}
	if out.mountErr = c.replayLog(ctx, att); out.mountErr == nil { // the cause has passed, and the check is outdated
		return out, c.runCheck(ctx, att, req, out)
	}
	if out.DirtyLog && !out.BlocksReplay(out.mountErr) {
		return nil, c.refuseReplayable(out.mountErr)
	}
	return out, nil
}

// runCheck runs the check tool within the limit of the pause.
func (c *fsChecker) runCheck(ctx context.Context, att *volumes.Attachment, req *RepairRequest, out *checkOutcome) (err error) {
	checkCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(req.Ctx, cancel)() //nolint:contextcheck // the client may cancel the check too
	if limit, limited := req.timeLeft(); limited {
		var end context.CancelFunc
		checkCtx, end = context.WithTimeout(checkCtx, limit)
		defer end()
	}
	began := time.Now()
	out.Findings, err = filesystem.Check(checkCtx, att.Device, req.progressOf(PhaseCheck))
	out.took = time.Since(began)
	switch {
	case err != nil && ctx.Err() == nil && req.Ctx.Err() != nil:
		return api.Errorf(api.Failed, "the check was stopped before it completed: nothing was changed")
	case err != nil && ctx.Err() == nil && checkCtx.Err() != nil:
		return api.Errorf(api.Refused, "the check timed out after %v: I/O can be paused for at most %v",
			out.took.Round(time.Second), req.Limit).
			WithHint(
				"--wait pauses I/O for as long as needed: stop the VMs first, because their I/O fails after a minute")
	}
	return err
}

// mountHint follows a failed mount that nothing attributes to damage.
const mountHint = "nothing was repaired; check the disk's paths, the array's free space and the kernel's log, " +
	"and repeat the command"

func (c *fsChecker) refuseUndamaged(out *checkOutcome) error {
	err := api.Errorf(api.Refused, "volume %s does not mount, but the check has found no damage: %v",
		c.v.Name(), out.mountErr)
	if out.BlocksReplay(out.mountErr) {
		return err.
			WithForceHint("the kernel reports damage; `lunarctl volume repair %s --force` repairs it anyway", c.v.Name())
	}
	return err.WithHint(mountHint)
}

func (c *fsChecker) refuseReplayable(mountErr error) error {
	return api.Errorf(api.Unavailable, "volume %s has changes in its log and does not mount, but nothing shows that "+
		"the log is damaged: %v", c.v.Name(), mountErr).WithHint(mountHint)
}

func (c *fsChecker) refuseBadSectors(bad []layout.Range) error {
	return api.Errorf(api.Refused, "volume %s cannot be repaired while its disk cannot read %s",
		c.v.Name(), describeSectors(bad)).
		WithForceHint("check the disk and its paths, because the error may be temporary; "+
			"`lunarctl volume repair %s --force` overwrites these sectors with zeroes: "+
			"the images that depend on them can be lost", c.v.Name())
}

func describeSectors(bad []layout.Range) string {
	const most = 8
	var parts []string
	for _, r := range bad[:min(len(bad), most)] {
		parts = append(parts, fmt.Sprintf("%d bytes at byte %d", r.Len, r.Off))
	}
	if len(bad) > most {
		parts = append(parts, fmt.Sprintf("and %d more", len(bad)-most))
	}
	return strings.Join(parts, ", ")
}

// replayLog replays the log left by a coordinator that died or failed to mount. If it fails, the
// check sees the file system without the logged changes.
func (c *fsChecker) replayLog(ctx context.Context, att *volumes.Attachment) error {
	err := filesystem.Replay(ctx, att.Device, c.mgr.deps.SharesKernel)
	if err != nil {
		c.log.Warn("cannot mount the volume to replay its log before the check", "error", err)
	}
	return err
}

// checkDuration refuses a repair that would pause I/O for longer than req allows.
func (c *fsChecker) checkDuration(req *RepairRequest, check time.Duration) error {
	left, limited := req.timeLeft()
	if need := RepairTime(check); limited && need > left {
		return api.Errorf(api.Refused,
			"volume %s is damaged, and its repair may take %v: I/O can be paused for at most %v",
			c.v.Name(), need.Round(time.Second), req.Limit).
			WithHint(
				"--wait pauses I/O for as long as needed: stop the VMs first, because their I/O fails after a minute")
	}
	return nil
}

// checkFenceable refuses a repair whose writes could reach the LUN after this node was fenced.
func (c *fsChecker) checkFenceable(att *volumes.Attachment, fs filesystem.Type, clean bool) error {
	if clean || att.Fencer.Alone() && !c.v.Shared.Load() {
		return nil
	}
	return api.Errorf(api.Refused,
		"volume %s is damaged, and without FUSE, %s cannot be repaired while several nodes use the volume",
		c.v.Name(), fs).
		WithHint("modprobe fuse; or eject the volume, run e2fsck -f on one node, and add it again")
}

// repair repairs the file system. It discards the log only on request, and only after a last attempt has shown that
// damage prevents its replay.
func (c *fsChecker) repair(
	ctx context.Context, att *volumes.Attachment, t *elections.Term, req *RepairRequest, out *checkOutcome,
) error {
	fs := filesystem.Type(c.v.Record().FileSystem)
	if err := c.checkFenceable(att, fs, fs.RepairsUncached()); err != nil {
		return err
	}
	c.recordEvent(ctx, "volume.repair", t.Epoch, fmt.Sprintf("the repair of volume %s started on node %s",
		c.v.Name(), c.mgr.deps.Node))
	err := c.runRepair(ctx, att, t, req, out)
	if !errors.Is(err, filesystem.ErrDirtyLog) {
		return err
	}
	mountErr := c.replayLog(ctx, att)
	if mountErr == nil { // for example, because a bad sector was replaced
		if err = c.runRepair(ctx, att, t, req, out); !errors.Is(err, filesystem.ErrDirtyLog) {
			return err
		}
	} else if err := c.checkBlocked(ctx, att, req, out, mountErr); err != nil {
		return err
	}
	if !req.Request.Force {
		return api.Errorf(api.Refused, "volume %s: %v", c.v.Name(), err).
			WithForceHint(
				"`lunarctl volume repair %s --force` discards the log: the recent changes that it holds are lost",
				c.v.Name())
	}
	out.discardLog = true
	return c.runRepair(ctx, att, t, req, out)
}

// checkBlocked refuses to discard the log unless damage explains mountErr.
func (c *fsChecker) checkBlocked(
	ctx context.Context, att *volumes.Attachment, req *RepairRequest, out *checkOutcome, mountErr error,
) (err error) {
	if out.cleared {
		if out.Findings, err = filesystem.Check(ctx, att.Device, req.progressOf(PhaseCheck)); err != nil {
			return err
		}
	}
	if !out.BlocksReplay(mountErr) {
		return c.refuseReplayable(mountErr)
	}
	return nil
}

// badSectorRounds limits how often a repair starts again because it has met more bad sectors.
const badSectorRounds = 3

// runRepair overwrites bad sectors, if req has Force, and runs the repair tool. After filesystem.ErrDirtyLog the tool
// has written nothing.
func (c *fsChecker) runRepair(
	ctx context.Context, att *volumes.Attachment, t *elections.Term, req *RepairRequest, out *checkOutcome,
) error {
	for round := 1; ; round++ {
		if len(out.Unreadable) > 0 && !req.Request.Force {
			return c.refuseBadSectors(out.Unreadable)
		}
		err := c.runRecorded(ctx, att, t, req, out)
		if !errors.Is(err, filesystem.ErrBadSectors) || round == badSectorRounds {
			return err
		}
	}
}

// runRecorded first records the repair as pending, so that no node mounts the volume before it is complete.
func (c *fsChecker) runRecorded(
	ctx context.Context, att *volumes.Attachment, t *elections.Term, req *RepairRequest, out *checkOutcome,
) error {
	force := out.discardLog
	record := repairRecord{own: records.PendingRepair{Node: c.mgr.deps.Node, Epoch: t.Epoch,
		Since: time.Now().UTC(), Force: force}}
	if err := c.updateRecord(ctx, record.begin); err != nil {
		return err
	}
	req.Unfinished = true
	halfDone := record.resumed
	err := c.clearBadSectors(ctx, att, t, out, &record)
	if err == nil {
		var found filesystem.Findings
		found, err = filesystem.Repair(ctx, att.Device, force, req.progressOf(phaseRepair))
		halfDone, out.Unreadable = true, found.Unreadable
		if !record.resumed {
			c.cleanLog = found.CleanLog
		}
		if len(req.Result.Findings) == 0 {
			req.Result.Findings, req.Result.More = found.Lines, found.More
		}
	}
	if err != nil && halfDone && !errors.Is(err, filesystem.ErrDirtyLog) {
		return err
	}
	wrote := err == nil
	if err := c.updateRecord(ctx, func(r *records.Volume) { record.end(r, wrote) }); err != nil {
		return err
	}
	req.Unfinished = false
	req.Result.Repaired = wrote
	return err
}

// clearBadSectors overwrites out.Unreadable. Even an attempt that fails may have changed the volume.
func (c *fsChecker) clearBadSectors(
	ctx context.Context, att *volumes.Attachment, t *elections.Term, out *checkOutcome, record *repairRecord,
) error {
	err := filesystem.ClearUnreadable(att.Device, out.Unreadable, out.discardLog)
	if len(out.Unreadable) == 0 || errors.Is(err, filesystem.ErrDirtyLog) {
		return err
	}
	out.cleared, record.changedBefore, record.repairedBefore = true, true, true
	if err == nil {
		c.recordEvent(ctx, "volume.repair", t.Epoch, fmt.Sprintf("volume %s: bad sectors were overwritten: %s",
			c.v.Name(), describeSectors(out.Unreadable)))
	}
	return err
}

// resumeRepair completes an interrupted repair.
func (c *fsChecker) resumeRepair(ctx context.Context, att *volumes.Attachment, t *elections.Term, pending records.PendingRepair) error {
	req := &RepairRequest{Ctx: ctx, Progress: func(r api.RepairStep) { c.log.Info("repair", "phase", r.Phase, "step", r.Text) }}
	began := time.Now()
	err := c.repair(ctx, att, t, req, &checkOutcome{discardLog: pending.Force})
	if err != nil {
		return fmt.Errorf("volume %s: the repair that was interrupted on node %s could not be completed: %w",
			c.v.Name(), pending.Node, err)
	}
	c.recordEvent(ctx, "volume.repaired", t.Epoch,
		fmt.Sprintf("volume %s: the repair that was interrupted on node %s was completed by node %s within %v",
			c.v.Name(), pending.Node, c.mgr.deps.Node, time.Since(began).Round(time.Millisecond)))
	return nil
}

// repairRecord enters one run of the repair tool into the volume's record.
type repairRecord struct {
	own            records.PendingRepair
	changedBefore  bool // also by an interrupted repair that this one resumes
	repairedBefore bool
	resumed        bool
}

// begin sets Repaired before the tool writes, so that the mark survives this node. The repair markers on the volume do
// not suffice: the tool discards the log before it clears them, and may fail in between.
func (rec *repairRecord) begin(r *records.Volume) {
	rec.repairedBefore = r.Repaired
	r.Repaired = true
	rec.resumed = r.PendingRepair != nil
	rec.changedBefore = r.ChangedUnmounted || rec.resumed
	r.PendingRepair, r.ChangedUnmounted = &rec.own, true
}

// end keeps the unfinished snapshots if the tool wrote nothing. It leaves a successor's run pending.
func (rec *repairRecord) end(r *records.Volume, wrote bool) {
	if p := r.PendingRepair; p == nil || p.Epoch != rec.own.Epoch {
		return
	}
	if r.PendingRepair = nil; wrote {
		r.DamageFound = false // also if the node that was asked for the repair has died
		return
	}
	r.ChangedUnmounted = rec.changedBefore
	r.Repaired = rec.repairedBefore
}

func (c *fsChecker) updateRecord(ctx context.Context, change func(*records.Volume)) error {
	ctx, cancel := context.WithTimeout(ctx, operation.RecordTimeout)
	defer cancel()
	_, err := c.mgr.deps.DB.UpdateVolume(ctx, c.v.ID, func(r *records.Volume) error {
		change(r)
		return nil
	})
	return err
}
