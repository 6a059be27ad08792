package failover

import (
	"context"
	"fmt"

	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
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
		record, err := pt.mgr.db.Volume(ctx, pt.v.ID)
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
func (pt *Participant) confirmOwner(ctx context.Context, att *volumes.Attachment, markedAs string) error {
	if pt.ownerUnknown && att.Mirror == nil && !pt.v.Adding.Load() && !pt.v.AllowForeign.Load() {
		if err := att.IO.ReleaseDevice(ctx); err != nil {
			return err
		}
		marks, _ := coordinator.PeekMarks(ctx, att.Device) // a damaged volume must reach its repair
		// This node's mark beside another cluster's means that the rest of a take-over is still in the log.
		own := pt.mgr.db.OwnerID()
		if id := marks.Node.ID; id == "" || id != own && id != markedAs {
			if err := marks.CheckOwner(pt.mgr.db.InCluster(), own); err != nil {
				return pt.explainForeign(att, fmt.Errorf("volume on %s: %w", att.Device.Path, err))
			}
		}
	}
	pt.ownerUnknown = false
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
