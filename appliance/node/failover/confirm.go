package failover

import (
	"context"
	"fmt"

	"lunar/appliance/node/volumes"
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
