package driver

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/integrations/csi/host"
)

// NodeOptions holds the arguments of NewNode.
type NodeOptions struct {
	Name      string // in Kubernetes
	StateDir  string // must outlive the driver's container
	HostRoot  string // where the machine's root folder is mounted
	Multipath bool
	CHAPKeys  string // file with the keys; may be empty
	Log       *slog.Logger
}

// Node implements csi.NodeServer.
type Node struct {
	csi.UnimplementedNodeServer
	options   NodeOptions
	initiator host.Initiator
	records   recordStore
	locks     objectLocks
}

// NewNode checks the kernel and creates the state folder.
func NewNode(o NodeOptions) (*Node, error) {
	n := &Node{
		options: o, records: recordStore(o.StateDir),
		initiator: host.Initiator{Root: o.HostRoot, Log: o.Log, Credentials: chapKeyFile(o.CHAPKeys).forLogin},
	}
	return n, cmp.Or(host.CheckKernel(), os.MkdirAll(o.StateDir, 0o700))
}

// change calls do with a volume's lock and its record, which is nil if there is none.
func (n *Node) change(id string, do func(*stageRecord) error) error {
	return n.locks.with(id, func() error {
		r, err := n.records.load(id)
		if err != nil {
			return err
		}
		return do(r)
	})
}

func checkPath(field, path string) error {
	if !filepath.IsAbs(path) {
		return invalid("the %s is missing or not absolute", field)
	}
	return nil
}

// NodeGetInfo implements csi.NodeServer.
func (n *Node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: nodePrefix + n.options.Name}, nil
}

// NodeGetCapabilities implements csi.NodeServer.
func (*Node) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	out := &csi.NodeGetCapabilitiesResponse{}
	for _, t := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		out.Capabilities = append(out.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: t}},
		})
	}
	return out, nil
}

// deviceAt returns the device of a volume that is staged or published at path. r may be nil.
func (r *stageRecord) deviceAt(path string) (host.Device, error) {
	if r != nil {
		d, err := r.LUN.Device()
		if err != nil || d.IsAt(path) || r.Block && path == r.Staging {
			return d, err
		}
	}
	return "", status.Errorf(codes.NotFound, "the volume is not at %s", path)
}

// NodeGetVolumeStats implements csi.NodeServer.
func (n *Node) NodeGetVolumeStats(_ context.Context, r *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	record, err := n.records.load(r.GetVolumeId())
	if err := cmp.Or(required("volume ID", r.GetVolumeId()), required("volume path", r.GetVolumePath()), err); err != nil {
		return nil, err
	}
	d, err := record.deviceAt(r.GetVolumePath())
	if err != nil {
		return nil, err
	}
	if record.Block {
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES, Total: d.Size()}}}, nil
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(r.GetVolumePath(), &fs); err != nil {
		return nil, fmt.Errorf("%s: %w", r.GetVolumePath(), err)
	}
	bytes := func(blocks uint64) int64 { return int64(blocks) * fs.Bsize }
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: bytes(fs.Blocks), Available: bytes(fs.Bavail), Used: bytes(fs.Blocks - fs.Bfree)},
		{Unit: csi.VolumeUsage_INODES, Total: int64(fs.Files), Available: int64(fs.Ffree), Used: int64(fs.Files - fs.Ffree)},
	}}, nil
}

// NodeExpandVolume implements csi.NodeServer.
func (n *Node) NodeExpandVolume(ctx context.Context, r *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	if err := cmp.Or(required("volume ID", r.GetVolumeId()), required("volume path", r.GetVolumePath())); err != nil {
		return nil, err
	}
	out := &csi.NodeExpandVolumeResponse{}
	return out, n.change(r.GetVolumeId(), func(record *stageRecord) error {
		path := r.GetVolumePath()
		if record != nil && record.Block {
			path = record.Staging // kubelet names the path of the last pod that it mapped, which may be gone
		}
		d, err := record.deviceAt(path)
		if err != nil {
			return err
		}
		err = n.initiator.Resize(ctx, &record.LUN, d, r.GetCapacityRange().GetRequiredBytes())
		if out.CapacityBytes = d.Size(); err != nil || record.Block {
			return err
		}
		if _, err := record.deviceAt(record.Staging); err != nil {
			return err
		}
		return d.GrowFileSystem(ctx, record.Staging)
	})
}
