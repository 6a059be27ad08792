package volumeops

import (
	"context"

	"lunar/appliance/api"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
)

// diskOwner is the cluster or the standalone node that has not ejected a disk, if any.
type diskOwner struct {
	Cluster string               `json:"cluster"`
	Epoch   uint64               `json:"epoch"` // of the cluster's last mount
	Node    coordinator.NodeMark `json:"node,omitzero"`
	// Dirty means that the disk has no mark, but was not unmounted.
	Dirty bool `json:"dirty,omitempty"`
}

// owner returns the disk's owner. An owner that is only in the log shows at the mount.
func (d peekedDisk) owner() diskOwner {
	marks, _ := d.marks()
	return diskOwner{Cluster: marks.Cluster, Epoch: marks.Epoch, Node: marks.Node}
}

// ownerOrDirty is owner for a disk that any machine may have mounted. A log that cannot be read cannot be in use.
func (svc *Service) ownerOrDirty(ctx context.Context, d peekedDisk) diskOwner {
	owner := d.owner()
	if owner != (diskOwner{}) || d.InUse() != nil {
		return owner
	}
	var err error
	if owner.Dirty, err = filesystem.HasDirtyLog(ctx, d.Device); err != nil {
		svc.deps.Log.Debug("cannot tell whether a disk was unmounted", "device", d.Path, "error", err)
	}
	return owner
}

const takeOverHint = "if you are sure that no other machine uses the disk or will use it again, repeat the command " +
	"with --take-over; otherwise that option destroys the data"

// checkNotForeign refuses a disk that another machine may have mounted. The mount would refuse an owned disk too, but
// only after it has replayed the owner's log.
func (svc *Service) checkNotForeign(disk string, owner diskOwner, wayOut string) error {
	cluster, nodeID := svc.deps.DB.InCluster(), svc.deps.DB.MarkID()
	// Machines that were cloned from one installation share the ID.
	if cluster == "" && owner.Node.Name != svc.deps.Node {
		nodeID = ""
	}
	marks := coordinator.VolumeMarks{Cluster: owner.Cluster, Node: owner.Node}
	if err := marks.CheckOwner(cluster, nodeID); err != nil {
		return api.Errorf(api.Refused, "%s %v, which may have it mounted", disk, err).
			WithHint("eject it there; or, %s", wayOut).WithReason(api.NeedsTakeOver)
	}
	if owner.Dirty {
		return api.Errorf(api.Refused, "the file system on %s was not unmounted, so another machine may be using it",
			disk).WithHint("unmount it there; or, %s", wayOut).WithReason(api.NeedsTakeOver)
	}
	return nil
}

// claimDisk keeps other nodes from adding a disk, and refuses one that is not free, unless takeOver is set. The caller
// calls release whatever the result: in a cluster before the volume is attached, which registers the node as a member.
func (svc *Service) claimDisk(
	ctx context.Context, path string, takeOver bool, owner func() diskOwner,
) (release func(), err error) {
	release, reserved := svc.deps.Attacher.ClaimLUN(ctx, path, takeOver)
	if !takeOver {
		if err := svc.checkNotForeign(path, owner(), takeOverHint); err != nil {
			return release, err
		}
	}
	if reserved != nil {
		return release, api.Errorf(api.Refused, "%s: %v", path, reserved).
			WithHint("stop those hosts from using it, and clear their keys with sg_persist; or, %s", takeOverHint).
			WithReason(api.NeedsTakeOver)
	}
	return release, nil
}

// releaseInCluster ends a claim before the volume is attached. A standalone node keeps it until the disk is marked.
func (svc *Service) releaseInCluster(release func()) {
	if svc.deps.DB.InCluster() != "" {
		release()
	}
}
