package failover

import (
	"context"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
)

// confirmedTerm is the last term that is known to belong to the disk that this node has open.
type confirmedTerm struct{ incarnation, epoch uint64 }

// covers reports whether a term needs no look at the database. A volume that returns or gets another disk
// skips an epoch, and a node that was present all the time has been waited for.
func (c confirmedTerm) covers(t confirmedTerm) bool {
	return c.epoch != 0 && t.incarnation == c.incarnation && (t.epoch == c.epoch || t.epoch == c.epoch+1)
}

// confirmDisk fails if the volume was ejected and added, or replaced, since att was opened. The node would
// otherwise mount the old disk, or apply the new one's layouts to it. The reconciler opens it anew.
func (pt *Participant) confirmDisk(ctx context.Context, att *volumes.Attachment, t confirmedTerm) error {
	if !pt.confirmed.covers(t) {
		record, err := pt.mgr.deps.DB.Volume(ctx, pt.v.ID)
		if err != nil {
			return err
		}
		if att.Outdated(&record) {
			return fmt.Errorf("volume %s: %s", pt.v.Name(), volumes.ReasonOutdated)
		}
	}
	pt.confirmed = t
	return nil
}

// confirmOwner refuses a disk that was taken over while this node was away, before a repair or the replay of the log
// destroys what the new owner has mounted. A node that has followed the previous term spares the time.
func (pt *Participant) confirmOwner(ctx context.Context, att *volumes.Attachment, record *records.Volume) error {
	pt.formerMark = record.MarkedAs
	if (pt.ownerUnknown || record.Restored) && att.Mirror == nil && !pt.v.Adding.Load() && !pt.v.AllowForeign.Load() {
		if err := att.IO.ReleaseDevice(ctx); err != nil {
			return err
		}
		marks, _ := coordinator.PeekMarks(ctx, att.Device) // a damaged volume must reach its repair
		if record.Restored && pt.mgr.deps.DB.SharesDatabase(marks.Node.ID) {
			pt.formerMark = marks.Node.ID // it may come from an earlier restore of the same file
		}
		if err := pt.checkMarks(ctx, att, marks, record.Restored); err != nil {
			return pt.explainForeign(att, fmt.Errorf("volume on %s: %w", att.Device.Path, err))
		}
	}
	pt.ownerUnknown = false
	return nil
}

// checkMarks refuses the disk of another owner. After a restore it also refuses a disk that the database's previous
// machine has not unmounted, because nothing on the disk tells whether that machine has crashed or is still running.
func (pt *Participant) checkMarks(
	ctx context.Context, att *volumes.Attachment, marks coordinator.VolumeMarks, restored bool,
) error {
	own := pt.mgr.deps.DB.MarkID()
	if marks.Node.ID == own { // beside another cluster's mark, the rest of a take-over is still in the log
		return nil
	}
	if marks.Node.ID == "" || marks.Node.ID != pt.formerMark {
		if err := marks.CheckOwner(pt.mgr.deps.DB.InCluster(), own); err != nil {
			return err
		}
	}
	if !restored || marks.Cluster != "" && marks.Cluster == pt.mgr.deps.DB.InCluster() {
		return nil
	}
	dirty, err := filesystem.HasDirtyLog(ctx, att.Device)
	if err != nil {
		return fmt.Errorf("cannot tell whether its owner before the restore of the database has unmounted it: %w", err)
	}
	if dirty {
		return fmt.Errorf("%w (its owner before the restore of the database has not unmounted it, and may be running)",
			coordinator.ErrForeign)
	}
	return nil
}

func (pt *Participant) explainForeign(att *volumes.Attachment, err error) error {
	pt.ownerUnknown = true
	if att.Mirror != nil {
		return err
	}
	return fmt.Errorf("%w: only if that owner no longer exists, run `lunarctl volume replace %s %s --take-over`",
		err, pt.v.Name(), att.Device.Path)
}
