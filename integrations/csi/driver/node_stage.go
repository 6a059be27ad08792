package driver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/integrations/csi/host"
)

// NodeStageVolume implements csi.NodeServer. It logs in and, unless the volume is a block device,
// mounts its file system.
func (n *Node) NodeStageVolume(ctx context.Context, r *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	id, staging, mount := r.GetVolumeId(), r.GetStagingTargetPath(), r.GetVolumeCapability().GetMount()
	lun, err := parsePublishContext(r.GetPublishContext())
	err = cmp.Or(required("volume ID", id), checkPath("staging path", staging), checkCapabilities(r.GetVolumeCapability()), err)
	if err != nil {
		return nil, err
	}
	lun.Multipath = n.options.Multipath
	record := &stageRecord{ID: id, LUN: lun, Staging: staging, Block: mount == nil, FSType: mount.GetFsType()}
	return &csi.NodeStageVolumeResponse{}, n.change(id, func(old *stageRecord) error {
		if err := n.replaceRecord(ctx, old, record); err != nil {
			return err
		}
		err := n.stage(ctx, record, mount.GetMountFlags())
		if err != nil && len(record.Targets) == 0 {
			// kubelet does not unstage a volume whose staging has failed.
			err = errors.Join(err, n.unstage(ctx, record))
		}
		return err
	})
}

// replaceRecord saves r. It continues the work of old, which may be nil, or undoes it if that
// belongs to an earlier publication.
func (n *Node) replaceRecord(ctx context.Context, old, r *stageRecord) error {
	switch {
	case (old == nil || old.Staging != r.Staging) && host.IsMountPoint(r.Staging):
		return status.Errorf(codes.AlreadyExists, "something else is mounted at %s", r.Staging)
	case old == nil:
	case old.LUN.Initiator != r.LUN.Initiator:
		if err := n.unstage(ctx, old); err != nil {
			return err
		}
	case old.Staging != r.Staging || old.Block != r.Block || old.FSType != r.FSType:
		return status.Errorf(codes.AlreadyExists, "the volume is staged at %s, or with another capability", old.Staging)
	default:
		r.Targets, r.LUN.Multipath = old.Targets, old.LUN.Multipath
		learnPortals(&r.LUN, old.LUN.Portals)
	}
	return n.records.save(r)
}

func (n *Node) stage(ctx context.Context, r *stageRecord, flags []string) error {
	d, err := n.initiator.Connect(ctx, &r.LUN)
	if err != nil || r.Block {
		return err
	}
	if !host.IsMountPoint(r.Staging) {
		if err := os.MkdirAll(r.Staging, 0o750); err != nil { // an unstage has removed it
			return err
		}
		if err := d.Mount(ctx, r.Staging, host.MountOptions{Type: r.FSType, Flags: flags, Scratch: n.options.StateDir}); err != nil {
			return err
		}
	}
	if !d.IsAt(r.Staging) {
		return status.Errorf(codes.Internal, "the file system at %s has failed, or is not on %s", r.Staging, d)
	}
	return d.GrowFileSystem(ctx, r.Staging) // a clone may be larger than its source
}

// NodeUnstageVolume implements csi.NodeServer.
func (n *Node) NodeUnstageVolume(ctx context.Context, r *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	staging := r.GetStagingTargetPath()
	if err := cmp.Or(required("volume ID", r.GetVolumeId()), checkPath("staging path", staging)); err != nil {
		return nil, err
	}
	return &csi.NodeUnstageVolumeResponse{}, n.change(r.GetVolumeId(), func(record *stageRecord) error {
		switch {
		case record != nil && record.Staging == staging:
			return n.unstage(ctx, record)
		case record == nil && host.IsMountPoint(staging):
			return status.Errorf(codes.FailedPrecondition, "%s is mounted, but %s has no record of it: unmount it", staging, n.records)
		}
		return nil
	})
}

func (n *Node) unstage(ctx context.Context, r *stageRecord) error {
	if err := n.initiator.PrepareUnmount(ctx, &r.LUN); err != nil {
		return err
	}
	if len(r.Targets) > 0 {
		return status.Errorf(codes.FailedPrecondition, "the volume is still published at %v", slices.Sorted(maps.Keys(r.Targets)))
	}
	// kubelet takes a block volume without its folder for unstaged. Files beneath a mount are not the driver's.
	if !r.Block {
		if err := host.RemoveMountPoint(r.Staging); err != nil && !errors.Is(err, unix.ENOTEMPTY) {
			return err
		}
	}
	if err := n.initiator.Disconnect(ctx, &r.LUN); err != nil {
		return err
	}
	return os.Remove(n.records.file(r.ID))
}
