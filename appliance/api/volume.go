package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// State says how a node reaches a volume.
type State string

// The states of a volume on a node.
const (
	Direct      State = "Direct"
	Redirected  State = "Redirected"
	Paused      State = "Paused"
	StateAbsent State = "Unavailable"
)

// AddVolume makes a block device a volume.
type AddVolume struct {
	Device string `json:"device"`           // path of a block device; empty with Mirror
	Name   string `json:"name,omitempty"`   // default: the next free VolumeN
	Format string `json:"format,omitempty"` // xfs or ext4; empty: keep the existing file system
	Force  bool   `json:"force,omitempty"`  // format a device that holds something
	// AllowUnfenced lets several nodes use a device that has no reservations.
	AllowUnfenced bool `json:"allowUnfenced,omitempty"`
	// Mirror names the local disks of two nodes, in place of Device.
	Mirror []MirrorDisk `json:"mirror,omitempty"`
	// TakeOver accepts or erases a disk that another cluster or node has not ejected, or that was not unmounted.
	// A machine that still uses the disk loses its data.
	TakeOver bool `json:"takeOver,omitempty"`
}

// MoveVolume makes another node the coordinator.
type MoveVolume struct {
	To string `json:"to,omitempty"` // node; empty: the best one
}

// MovedVolume names a volume's coordinator after a move.
type MovedVolume struct {
	Volume string `json:"volume"`
	Node   string `json:"node"`
	Epoch  uint64 `json:"epoch"`
}

// Volume describes a volume as the responding node sees it.
type Volume struct {
	Name        string    `json:"name"`
	WWID        string    `json:"wwid"`
	Device      string    `json:"device,omitempty"`
	FileSystem  string    `json:"fileSystem"`
	Size        int64     `json:"size"` // bytes, 0 while unavailable
	Free        int64     `json:"free"` // bytes
	Coordinator string    `json:"coordinator,omitempty"`
	State       State     `json:"state"`
	Reason      string    `json:"reason,omitempty"`
	Epoch       uint64    `json:"epoch"`
	Fencing     string    `json:"fencing,omitempty"` // the fencing method, in words
	Created     time.Time `json:"created"`
	Growable    int64     `json:"growable,omitempty"` // bytes of the LUN beyond the file system
	AutoGrow    bool      `json:"autoGrow,omitempty"` // it grows with its LUN

	SectorSize int `json:"sectorSize,omitempty"` // bytes; an image's size is a multiple

	AllocationUnit int64 `json:"allocationUnit,omitempty"` // bytes that a first write copies or allocates at least

	SnapshotFormat SnapshotFormat `json:"snapshotFormat,omitempty"` // of new snapshots; absent for ext4
	// NeedsCopyBeforeWrite means that it has that snapshot format, or may have such snapshots. Nodes without the
	// feature copy-before-write are refused until ConvertSnapshots has succeeded.
	NeedsCopyBeforeWrite bool `json:"needsCopyBeforeWrite,omitempty"`

	AutoDefragment *AutoDefragment `json:"autoDefragment,omitempty"` // absent if the node lacks that feature

	ReadCache *bool `json:"readCache,omitempty"` // nodes may cache its blocks; absent if the node lacks that feature

	Paths DiskPaths `json:"paths,omitzero"` // of the responding node; absent if unknown

	Mirror *Mirror `json:"mirror,omitempty"` // absent for a volume on a shared disk

	AllowUnfenced bool     `json:"allowUnfenced,omitempty"` // it may be fenced by lease
	Notes         []string `json:"notes,omitempty"`         // only from AddVolume: which volume the disk is
	StateReason
}

// ChangeVolume changes settings of a volume. Nil fields stay as they are.
type ChangeVolume struct {
	SnapshotFormat *SnapshotFormat `json:"snapshotFormat,omitempty"` // of new snapshots
	AutoGrow       *bool           `json:"autoGrow,omitempty"`       // it grows with its LUN
	AllocationUnit *int64          `json:"allocationUnit,omitempty"` // bytes: a power of two from 4 KiB to 1 MiB
	AutoDefragment *AutoDefragment `json:"autoDefragment,omitempty"`
	ReadCache      *bool           `json:"readCache,omitempty"`     // nodes may cache its blocks
	AllowUnfenced  *bool           `json:"allowUnfenced,omitempty"` // it may be fenced by lease
}

// Count is a number of I/Os and their bytes.
type Count struct {
	IOs   uint64 `json:"ios"`
	Bytes uint64 `json:"bytes"`
}

// Counters are a volume's I/Os on a node since its start.
type Counters struct {
	DirectRead      Count `json:"directRead"`
	DirectWrite     Count `json:"directWrite"`
	RedirectedRead  Count `json:"redirectedRead"`
	RedirectedWrite Count `json:"redirectedWrite"`
	Metadata        Count `json:"metadata"`

	CachedRead Count `json:"cachedRead,omitzero"` // the part of DirectRead that the read cache has served
}

// VolumeNode holds a volume's state and I/O counters on one node: a row of `volume show`.
type VolumeNode struct {
	Node       string `json:"node"`
	State      State  `json:"state"`
	Reason     string `json:"reason,omitempty"`
	DeviceSize int64  `json:"deviceSize,omitempty"` // bytes of the LUN that this node sees

	TakenOffline bool `json:"takenOffline,omitempty"` // by an administrator, on this node

	Paths DiskPaths `json:"paths,omitzero"` // absent if unknown

	Defragment *DefragmentStatus `json:"defragment,omitempty"` // only of the coordinator

	ReadCache *ReadCacheStatus `json:"readCache,omitempty"` // absent while the volume is offline, and before release 0.9

	FencingMethod string `json:"fencingMethod,omitempty"` // reservations, agent or lease; empty: none
	Counters
	StateReason
}

// VolumeDetail is a volume with its state on each node, for `volume show`.
type VolumeDetail struct {
	Volume
	Nodes []VolumeNode `json:"nodes"`
}

// RenameVolume gives a volume another name.
type RenameVolume struct {
	Name string `json:"name"`
}

// RedirectVolume switches redirected I/O by the user's request on or off, on this node.
type RedirectVolume struct {
	On       bool `json:"on"`
	AllNodes bool `json:"allNodes,omitempty"` // on every node instead
}

// Volumes lists the volumes, ordered by name.
func (c *volumeClient) Volumes(ctx context.Context) ([]Volume, error) {
	return call[[]Volume](ctx, &c.requestSender, http.MethodGet, "/v1/volumes", nil)
}

// AddVolume makes a device a volume and brings it online.
func (c *volumeClient) AddVolume(ctx context.Context, r AddVolume) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPost, "/v1/volumes", r)
}

// Volume returns a volume and its state on each node.
func (c *volumeClient) Volume(ctx context.Context, name string) (VolumeDetail, error) {
	return call[VolumeDetail](ctx, &c.requestSender, http.MethodGet, volumePath(name), nil)
}

// RenameVolume gives a volume another name; exports follow.
func (c *volumeClient) RenameVolume(ctx context.Context, name, to string) error {
	return c.do(ctx, http.MethodPost, volumePath(name)+"/rename", RenameVolume{to}, nil)
}

// RedirectVolume switches redirected I/O on or off.
func (c *volumeClient) RedirectVolume(ctx context.Context, name string, on bool) error {
	return c.do(ctx, http.MethodPost, volumePath(name)+"/redirect", RedirectVolume{On: on}, nil)
}

// RedirectVolumeOnAllNodes switches redirected I/O on or off for the whole volume.
func (c *volumeClient) RedirectVolumeOnAllNodes(ctx context.Context, name string, on bool) error {
	return c.do(ctx, http.MethodPost, volumePath(name)+"/redirect", RedirectVolume{On: on, AllNodes: true}, nil)
}

// MoveVolume makes another node the coordinator and waits until it serves. If to is empty, the
// cluster chooses the node.
func (c *volumeClient) MoveVolume(ctx context.Context, name, to string) (MovedVolume, error) {
	return call[MovedVolume](ctx, &c.requestSender, http.MethodPost, volumePath(name)+"/move", MoveVolume{to})
}

// EjectVolume unmounts a volume and forgets it; its files stay on the device. Its copy-before-write snapshots become
// plain files first.
func (c *volumeClient) EjectVolume(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, volumePath(name), nil, nil)
}

// ForceEjectVolume is EjectVolume without the conversion of copy-before-write snapshots, which only Lunar can read.
func (c *volumeClient) ForceEjectVolume(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, volumePath(name)+"?force=true", nil, nil)
}

func volumePath(name string) string { return "/v1/volumes/" + url.PathEscape(name) }

// GrownVolume is the result of GrowVolume. The sizes are in bytes and include the file system's
// metadata. They are equal if there was no room to grow.
type GrownVolume struct {
	Volume string `json:"volume"`
	Before int64  `json:"before"`
	After  int64  `json:"after"`
}

// GrowVolume extends a volume to the size of its LUN while it is in use.
func (c *volumeClient) GrowVolume(ctx context.Context, name string) (GrownVolume, error) {
	return call[GrownVolume](ctx, &c.requestSender, http.MethodPost, volumePath(name)+"/grow", nil)
}
