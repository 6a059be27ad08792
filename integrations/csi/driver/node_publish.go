package driver

import (
	"cmp"
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/integrations/csi/host"
)

// NodePublishVolume implements csi.NodeServer. It binds a staged volume to a pod's path.
func (n *Node) NodePublishVolume(_ context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	target, capability := r.GetTargetPath(), r.GetVolumeCapability()
	if err := cmp.Or(required("volume ID", r.GetVolumeId()), checkPath("target path", target), checkCapabilities(capability)); err != nil {
		return nil, err
	}
	readOnly := r.GetReadonly() || isReadOnly(capability)
	return &csi.NodePublishVolumeResponse{}, n.change(r.GetVolumeId(), func(record *stageRecord) error {
		d, err := record.stagedDevice(r)
		if err != nil {
			return err
		}
		if host.IsMountPoint(target) {
			if d.IsAt(target) && record.Targets[target] == readOnly {
				return nil
			}
			return status.Errorf(codes.AlreadyExists, "%s is already mounted with another volume or access mode",
				target)
		}
		if err := record.checkSharing(capability, readOnly); err != nil {
			return err
		}
		record.Targets[target] = readOnly
		if err := n.records.save(record); err != nil {
			return err
		}
		if record.Block {
			return d.Bind(target, readOnly)
		}
		return host.BindFolder(record.Staging, target, readOnly)
	})
}

// stagedDevice returns the device if the volume is staged as the request assumes. Otherwise a pod
// could get an empty folder of the machine. r may be nil.
func (r *stageRecord) stagedDevice(request *csi.NodePublishVolumeRequest) (host.Device, error) {
	switch initiator := request.GetPublishContext()["initiator"]; {
	case r == nil || r.Staging != request.GetStagingTargetPath() || r.Block != (request.GetVolumeCapability().GetBlock() != nil):
		return "", status.Errorf(codes.FailedPrecondition, "the volume is not staged at %q in that mode", request.GetStagingTargetPath())
	case initiator != "" && initiator != r.LUN.Initiator:
		return "", status.Error(codes.FailedPrecondition, "the volume was taken from this node while staged: delete its pods here")
	}
	d, err := r.deviceAt(r.Staging)
	if err != nil {
		return "", status.Errorf(codes.FailedPrecondition, "the volume is not staged: %v", err)
	}
	return d, nil
}

// checkSharing refuses a further target that conflicts with the existing ones.
func (r *stageRecord) checkSharing(c *csi.VolumeCapability, readOnly bool) error {
	for other, otherReadOnly := range r.Targets {
		switch {
		case c.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER:
			return status.Errorf(codes.FailedPrecondition, "the volume is limited to one pod, and is published at %s",
				other)
		case r.Block && otherReadOnly != readOnly:
			return status.Errorf(codes.FailedPrecondition, "a block volume cannot be both writable and read-only on one node: see %s", other)
		}
	}
	return nil
}

// NodeUnpublishVolume implements csi.NodeServer.
func (n *Node) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	target := r.GetTargetPath()
	if err := cmp.Or(required("volume ID", r.GetVolumeId()), checkPath("target path", target)); err != nil {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, n.locks.with(r.GetVolumeId(), func() error {
		return host.RemoveMountPoint(target)
	})
}
