package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

// takeOver makes this node the coordinator. It fences the previous one, mounts the volume and
// follows the new local coordinator, and records each step in the database. A failure ends the
// term.
func (pt *Participant) takeOver(ctx context.Context, t *elections.Term) (err error) {
	att, release := pt.v.Borrow()
	if att == nil {
		return pt.release(ctx, t, "")
	}
	defer release()
	att.IO.OrphanAfterAnswers() // see follow
	began := time.Now()
	step, cancel := context.WithCancel(ctx)
	defer cancel()
	pt.mu.Lock()
	pt.abort = cancel
	pt.mu.Unlock()
	defer func() {
		pt.mu.Lock()
		pt.takeoverErr, pt.abort = err, nil
		pt.mu.Unlock()
		pt.completeRepair(err)
		if err != nil {
			pt.recordEvent(ctx, "coordinator.failed", t.Epoch,
				fmt.Sprintf("volume %s: node %s could not take over: %v", pt.v.Name(), pt.mgr.deps.Node, err))
			pt.unrecorded = pt.demoteAndEnd(ctx, att, chooseEnd(t, pt.v.MountedBy.Load(), err))
			err = errors.Join(err, pt.recordEnd(context.WithoutCancel(ctx)))
		}
	}()
	term := confirmedTerm{t.Incarnation, t.Epoch}
	pt.ownerUnknown = pt.ownerUnknown || !pt.confirmed.covers(term)
	if err := pt.confirmDisk(step, att, term); err != nil {
		return err
	}
	for _, stage := range chooseStages(t, pt.mgr.deps.Node) {
		if err := pt.prepare(step, stage, att, t); err != nil {
			return err
		}
	}
	own, err := pt.mount(step, att, t)
	if err != nil {
		return pt.explainMountError(att, err)
	}
	pt.recordEvent(ctx, "coordinator.chosen", t.Epoch, fmt.Sprintf("node %s coordinates volume %s (epoch %d), %v after it was chosen",
		pt.mgr.deps.Node, pt.v.Name(), t.Epoch, time.Since(began).Round(time.Millisecond)))
	limited, cancel := context.WithTimeout(ctx, followLimit)
	defer cancel()
	if err := att.IO.Follow(limited, own.coord); err != nil {
		pt.stopOwnTerm(err.Error())
		return nil // closeStoppedTerm comes next
	}
	pt.mgr.followed.add(pt.v.ID)
	pt.unfollow()
	if err := recordStep(ctx, store.CallTimeout, t.Open); err != nil {
		pt.stopOwnTerm(err.Error()) // the mount must end with the term
	}
	return nil
}

// prepare carries out one stage before the mount.
func (pt *Participant) prepare(ctx context.Context, s takeoverStage, att *volumes.Attachment, t *elections.Term) error {
	switch s {
	case stageFence:
		pt.fencing.Store(true)
		defer pt.fencing.Store(false)
		reason := fmt.Sprintf("node %s did not hand volume %s over", t.Previous.Node, pt.v.Name())
		return pt.fenceIncarnation(ctx, att, *t.Previous, reason)
	case stageRecord:
		return recordStep(ctx, store.CallTimeout, t.Fenced)
	case stageClaim:
		return pt.claimMount(ctx, att, t)
	case stagePromote:
		if err := att.Promote(ctx, t); err != nil {
			return errors.Join(err, pt.disclaimMount(att))
		}
		pt.mgr.PublishPath(pt.v, att)
		return nil
	case stageRepair:
		if err := pt.repairIfDue(ctx, att, t); err != nil {
			return errors.Join(err, pt.disclaimMount(att))
		}
		return nil
	}
	return fmt.Errorf("a takeover has no stage %q", s)
}

// claimMount waits until the guard's deadline belongs to the current session, and then records that
// a mount of this term may exist. It returns device.ErrInUse if the mount of an earlier term
// remains.
func (pt *Participant) claimMount(ctx context.Context, att *volumes.Attachment, t *elections.Term) error {
	m := pt.mgr.deps.Membership.Current()
	for !m.Guarded() {
		if err := clock.Sleep(ctx, lease.IdlePoll); err != nil {
			return fmt.Errorf("this node's session is expiring, or an earlier session is not over: %w", err)
		}
	}
	if pt.v.MountedBy.Load() != 0 {
		if err := att.Device.InUse(); err != nil {
			return err
		}
	}
	pt.mounted.Store(nil)
	pt.v.ClaimMount(t.Incarnation)
	if !m.Guarded() || m.Session.Incarnation() != t.Incarnation { // the guard or a newer session may have missed the claim
		pt.v.MountedBy.Store(0)
		return fmt.Errorf("incarnation %d: %w", t.Incarnation, elections.ErrSessionLost)
	}
	return nil
}

// disclaimMount withdraws the claim after a failed mount, unless the device is still in use.
func (pt *Participant) disclaimMount(att *volumes.Attachment) error {
	err := att.Device.InUse()
	if err == nil {
		pt.v.MountedBy.Store(0)
	}
	return err
}

func imageIDs(files []uint64) (ids []protocol.ImageID) {
	for _, id := range files {
		ids = append(ids, protocol.ImageID(id))
	}
	return ids
}

// mount opens the coordinator. After it succeeds, only closeStoppedTerm or handOver ends the term.
func (pt *Participant) mount(ctx context.Context, att *volumes.Attachment, t *elections.Term) (*mountedTerm, error) {
	own := &mountedTerm{term: t, absent: map[string]chan struct{}{}}
	own.ctx, own.cancel = context.WithCancel(context.Background())
	own.wantWithheld = volumes.RedirectReason(pt.mgr.deps.Holds.Of(pt.v.ID)) != 0
	own.withheld = own.wantWithheld
	record, err := pt.mgr.deps.DB.Volume(ctx, pt.v.ID)
	if err == nil {
		err = att.IO.ReleaseDevice(ctx)
	}
	if err != nil {
		own.cancel()
		return nil, errors.Join(err, pt.disclaimMount(att))
	}
	own.coord, err = coordinator.Open(ctx, att.Device, coordinator.Options{
		Epoch: t.Epoch, Cluster: pt.mgr.deps.DB.InCluster(), TakeOver: pt.v.AllowForeign.Load(),
		Node: coordinator.NodeMark{ID: pt.mgr.deps.DB.MarkID(), Name: pt.mgr.deps.Node}, FormerNodeID: pt.formerMark,
		Log: pt.log, Members: append(pt.mgr.deps.Membership.LayoutHolders(), protocol.NodeID(pt.mgr.deps.Node)),
		Twin: pt.mgr.deps.SharesKernel, SharedKernel: pt.mgr.deps.SharesKernel, Engine: pt.mgr.deps.Engine,
		Withheld: own.withheld, AllocationUnit: pt.v.AllocationUnit, ChangedUnmounted: record.ChangedUnmounted,
		Inheritable: func() bool { return !pt.v.UnmountExpected() },
		ArrayDown:   att.ArrayDown,
		Departed:    imageIDs(record.Departed), // a record that is read after the election has them all
		Arriving:    func() []protocol.ImageID { return imageIDs(pt.v.Record().Arriving) },
		Fence: func(ctx context.Context, node protocol.NodeID) error {
			return pt.fenceUnresponsive(ctx, att, string(node))
		},
		Failed: func(err error) { pt.stopOwnTerm("the coordinator cannot continue: " + err.Error()) },

		ReadCache:  pt.mgr.deps.ReadCache,
		SoleWriter: record.Mirrored(),
		RemoteDelegations: func() bool { // the other nodes of a mirror or of one kernel redirect their reads
			return !record.Mirrored() && !pt.mgr.deps.SharesKernel && pt.mgr.deps.Membership.Current().AllHaveReadCache()
		},

		ProtectThick:    true,
		CopyBeforeWrite: func() bool { return pt.mgr.useCopyBeforeWrite(own.ctx, pt.v) },
		Repaired:        record.Repaired,
		CleanLog:        pt.cleanLog,
		Defragment:      pt.mgr.autoDefragment(own.ctx, pt.v, att), //nolint:contextcheck // it lasts for the term
	})
	if err != nil {
		own.cancel()
		return nil, errors.Join(err, pt.disclaimMount(att))
	}
	pt.mounted.Store(own.coord)
	pt.mgr.reportDiscarded(ctx, pt.v, own.coord)
	pt.expelFencedPredecessor(own)
	if err = pt.guardMount(own.coord); err == nil {
		err = own.coord.Hello(ctx, protocol.NodeID(pt.mgr.deps.Node), t.Incarnation)
	}
	if err == nil {
		err = pt.mgr.recordMount(ctx, pt.v, att, own.coord, &record)
	}
	if err == nil {
		err = recordStep(ctx, store.CallTimeout, t.Mounted) // last: the others connect at once
	}
	if err == nil {
		err = pt.adoptTerm(ctx, own)
	}
	if err != nil {
		return nil, errors.Join(err, pt.closeMount(context.WithoutCancel(ctx), own))
	}
	view := pt.mgr.deps.Membership.Current().View()
	pt.expelAbsent(view)
	pt.acknowledgeDetached(view) //nolint:contextcheck // it does not wait
	pt.ApplyHolds(view.Holds[pt.v.ID])
	pt.mgr.Work.changed.Signal()
	return own, nil
}

func (pt *Participant) expelFencedPredecessor(own *mountedTerm) {
	if previous := fencedPredecessor(own.term, pt.mgr.deps.Node); previous != nil {
		own.coord.Expel(protocol.NodeID(previous.Node), previous.Incarnation)
	}
}

// adoptTerm makes own the participant's term. A stop either has cancelled ctx, or finds pt.own.
func (pt *Participant) adoptTerm(ctx context.Context, own *mountedTerm) error {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	pt.own = own
	return nil
}

// recordMount stores the volume's device, file system type and UUID in the database, and its ID on it.
// opened is the record with which c was opened: c has acted on its ChangedUnmounted and Repaired.
func (mgr *Manager) recordMount(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment, c *coordinator.Coordinator, opened *records.Volume,
) error {
	record, err := mgr.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error {
		r.Device, r.FileSystem = att.Device.Path, string(c.FS())
		r.UUID = cmp.Or(r.UUID, att.FileSystemID())
		r.ChangedUnmounted = r.ChangedUnmounted && !opened.ChangedUnmounted
		r.Repaired = r.Repaired && !opened.Repaired
		if r.MarkedAs = ""; mgr.deps.DB.InCluster() == "" {
			r.MarkedAs = mgr.deps.DB.MarkID()
		}
		r.Restored = false
		r.HasChains = r.HasChains || c.Parts().Snapshots.HasChains() // its disk may come from another cluster
		return nil
	})
	if err != nil {
		return err
	}
	v.SetRecord(record)
	// A full volume must mount without it. The next term tries again.
	if err := c.Parts().Ownership.SetLabel(coordinator.VolumeLabel{ID: v.ID, UUID: record.UUID}); err != nil {
		mgr.deps.Log.Warn("cannot write the volume ID to the volume's label", "volume", record.Name, "error", err)
	}
	return nil
}

// explainMountError adds advice to a mount error that suggests damage.
func (pt *Participant) explainMountError(att *volumes.Attachment, err error) error {
	switch {
	case pt.v.Adding.Load(): // no volume will be left to repair
	case errors.Is(err, coordinator.ErrForeign):
		return pt.explainForeign(att, err)
	case errors.Is(err, unix.EUCLEAN), errors.Is(err, unix.EBADMSG):
		return fmt.Errorf("%w: the file system is damaged: `lunarctl volume repair %s`", err, pt.v.Name())
	case errors.Is(err, unix.EIO) && att.IO.Disk() != volume.DiskWorking: // a read could hang, and keep the term
		return fmt.Errorf("%w: this node cannot read the disk", err)
	case errors.Is(err, unix.EIO):
		return fmt.Errorf("%w: if the path to the LUN works, its file system is damaged: `lunarctl volume repair %s`",
			err, pt.v.Name())
	}
	return err
}

// guardMount hands the mount to the guard process.
func (pt *Participant) guardMount(c *coordinator.Coordinator) error {
	pt.unmounting.Store(false) // an earlier mount's failed unmount must not keep this one with the guard
	g := pt.mgr.deps.Membership.Guard()
	if g == nil {
		return nil
	}
	root, err := c.MountFD()
	if err != nil {
		return err
	}
	return errors.Join(g.Add(pt.v.ID, root), root.Close())
}

// guardMountAgain hands the mount to a new guard process.
func (pt *Participant) guardMountAgain(own *mountedTerm) error {
	pt.guardReplaced.Store(false) // first, so that the next replacement is not missed
	if g := pt.mgr.deps.Membership.Guard(); g != nil {
		_ = g.Remove(pt.v.ID) // it already has a mount made since its start
	}
	if err := pt.guardMount(own.coord); err != nil {
		pt.stopOwnTerm("the new guard process did not accept the mount: " + err.Error())
	}
	pt.kick()
	return nil
}

// recordStep calls step, which writes to the database, with a time limit. A takeover allows the
// full store.CallTimeout: the next node would find a slow database just as slow, and have to start
// over.
func recordStep(ctx context.Context, limit time.Duration, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return step(ctx)
}
