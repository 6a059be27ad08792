package mirror

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/datapath/device"
	"lunar/datapath/drbd"
	"lunar/datapath/filesystem"
)

// DiskInfo describes a local disk that is to hold a copy.
type DiskInfo struct {
	Path           string `json:"path"`
	WWID           string `json:"wwid"`
	DiskSize       int64  `json:"diskSize"`
	Room           int64  `json:"room"` // bytes for data
	SectorSize     int    `json:"sectorSize"`
	PhysicalSector int    `json:"physicalSector"`
	WriteCache     bool   `json:"writeCache,omitempty"`
	Content        string `json:"content,omitempty"` // for users; empty if the disk is blank

	// The rest is set only for a disk that is a copy of a mirror.
	UUID string `json:"uuid,omitempty"` // of its file system
	Head string `json:"head,omitempty"` // a hash that covers the file system's superblock
	drbd.Superblock
}

// NewSecret returns a sealed secret for the link of a new mirror.
func (h *Host) NewSecret(volumeID string) []byte {
	return h.DB.Seal(members.Secret(rand.Text()), secretLabel(volumeID))
}

// Inspect describes a disk, or says why this node cannot keep a copy on it. It writes nothing.
func (h *Host) Inspect(ctx context.Context, path string) (info DiskInfo, err error) {
	if err = h.checkOwnKernel(); err == nil {
		err = drbd.Check(ctx)
	}
	if err != nil {
		return info, api.Errorf(api.Refused, "node %s cannot hold a copy: %v", h.Node, err)
	}
	dev, err := device.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return info, api.Errorf(api.NotFound, "node %s has no device %s", h.Node, path).
			WithHint("`lsblk` on that node lists the block devices")
	}
	if err != nil {
		return info, api.Errorf(api.Refused, "node %s: %v", h.Node, err)
	}
	defer func() { _ = dev.Close() }()
	if err = h.checkUsable(dev); err == nil {
		info, err = describeDisk(dev)
	}
	if err != nil {
		return info, api.Errorf(api.Refused, "node %s: %v", h.Node, err)
	}
	return info, nil
}

func (h *Host) checkUsable(dev *device.Device) error {
	switch {
	case dev.ReadOnly:
		return fmt.Errorf("%s is read-only", dev.Path)
	case len(h.Storage.Allowed([]string{dev.Path})) == 0:
		return fmt.Errorf("storage.devices does not include %s", dev.Path)
	case device.LunarLUN(dev.Path) != "":
		return fmt.Errorf("%s is a LUN of a Lunar target, not a local disk", dev.Path)
	}
	return dev.InUse()
}

func describeDisk(dev *device.Device) (DiskInfo, error) {
	size, err := dev.Size()
	if err != nil {
		return DiskInfo{}, err
	}
	info := DiskInfo{
		Path: dev.Path, WWID: dev.WWID, DiskSize: size, Room: drbd.DataSize(size),
		SectorSize: dev.LogicalBlock, PhysicalSector: dev.PhysicalBlock, WriteCache: device.CachesWrites(dev.Path),
	}
	found, err := dev.Probe()
	if err != nil || len(found) == 0 {
		return info, err
	}
	info.Content = found[0].String()
	if isCopy, err := dev.HasMirrorMetadata(); err != nil || !isCopy {
		return info, err
	}
	head, err := readHead(dev)
	if err != nil {
		return info, err
	}
	sum := sha256.Sum256(head)
	info.UUID = device.FileSystemID(head)
	info.Head = hex.EncodeToString(sum[:])
	info.Superblock, err = drbd.ReadSuperblock(dev, size)
	if errors.Is(err, drbd.ErrNoMetadata) || err == nil && info.DiskID == 0 { // other software has made it
		info.UUID = ""
		return info, nil
	}
	return info, err
}

// NewCopy orders a node to overwrite a disk that it has inspected.
type NewCopy struct {
	Disk     DiskInfo `json:"disk"`
	VolumeID string   `json:"volumeId"`
	Minor    int      `json:"minor"`
	Size     int64    `json:"size"`

	// Zero asks for a disk that reads as zeroes, if it can do that quickly. Two such copies need no first resync.
	Zero bool `json:"zero,omitempty"`
	// Format is the file system to create, which makes this the first current copy. It may be empty.
	Format string `json:"format,omitempty"`
	UUID   string `json:"uuid,omitempty"` // for that file system
}

// CreatedCopy is the result of CreateCopy.
type CreatedCopy struct {
	DiskID uint64 `json:"diskId,string"`
	Zeroed bool   `json:"zeroed,omitempty"`
}

// CreateCopy turns a disk into a copy of a mirror, and leaves it detached. All its data is lost.
func (h *Host) CreateCopy(ctx context.Context, order NewCopy) (out CreatedCopy, err error) {
	r := drbd.Resource{VolumeID: order.VolumeID, Minor: order.Minor}
	now, err := h.Inspect(ctx, order.Disk.Path)
	if err != nil {
		return out, err
	}
	if now != order.Disk {
		return out, api.Errorf(api.Busy, "%s on node %s has changed since it was checked", now.Path, h.Node).
			WithHint("repeat the command")
	}
	if out.Zeroed, err = eraseDisk(ctx, now.Path, order.Zero); err != nil {
		return out, fmt.Errorf("node %s: erase %s: %w", h.Node, now.Path, err)
	}
	if err = r.CreateMetadata(ctx, now.Path); err == nil && out.Zeroed {
		sum := sha256.Sum256([]byte(order.VolumeID))
		err = r.MarkEqual(ctx, now.Path, order.Size, binary.BigEndian.Uint64(sum[:]))
	}
	if err == nil && order.Format != "" {
		err = h.format(ctx, r, &order)
	}
	var created drbd.Superblock
	if err == nil {
		created, err = drbd.SuperblockOf(now.Path)
	}
	if err != nil {
		return out, fmt.Errorf("node %s: create a copy on %s: %w", h.Node, now.Path, err)
	}
	out.DiskID = created.DiskID
	return out, nil
}

// format creates the file system through DRBD, which notes the blocks that the other copy lacks.
func (h *Host) format(ctx context.Context, r drbd.Resource, order *NewCopy) (err error) {
	if err := h.prepareKernel(ctx); err != nil {
		return err
	}
	if _, err := h.removeLeftovers(ctx, r); err != nil {
		return err
	}
	if err := h.reserveMinor(r.Minor, nil); err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
		defer cancel()
		err = errors.Join(err, r.Abandon(ctx), r.Down(ctx), r.RemoveFront(ctx))
		h.releaseMinor(r.Minor)
	}()
	if err := r.Up(ctx, order.Disk.Path, order.Size); err != nil {
		return err
	}
	front, err := r.CreateFront(order.Size)
	if err == nil {
		err = r.ForcePromote(ctx)
	}
	if err == nil {
		err = r.OpenFront()
	}
	if err != nil {
		return err
	}
	dev, err := device.Open(front)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	// A discard would count as a write of the whole device.
	options := filesystem.FormatOptions{FS: filesystem.Type(order.Format), UUID: order.UUID, Force: true, NoDiscard: true}
	return filesystem.Format(ctx, dev, options)
}

const (
	// zeroLimit is how long a disk may take to zero itself. A slower disk gets a first resync in the background.
	zeroLimit = 30 * time.Second
	zeroStep  = 1 << 30
)

// eraseDisk removes the signatures of a disk's earlier uses. With zero it first tries to zero the whole disk.
func eraseDisk(ctx context.Context, path string, zero bool) (zeroed bool, err error) {
	dev, err := device.Open(path)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	if zero {
		if zeroed, err = zeroQuickly(ctx, dev); err != nil {
			return false, err
		}
	}
	return zeroed, filesystem.Wipe(dev)
}

// zeroQuickly uses the device's own command for writing zeroes, and reports false if that is missing or slow.
func zeroQuickly(ctx context.Context, dev *device.Device) (zeroed bool, err error) {
	size, err := dev.Size()
	if err != nil {
		return false, err
	}
	f, err := os.OpenFile(dev.Path, os.O_WRONLY|unix.O_EXCL, 0)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	const mode = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE // on a block device: zeroes, or an error
	for at, began := int64(0), time.Now(); at < size; at += zeroStep {
		if time.Since(began) > zeroLimit || ctx.Err() != nil {
			return false, ctx.Err()
		}
		if unix.Fallocate(int(f.Fd()), mode, at, min(zeroStep, size-at)) != nil {
			return false, nil // a disk that has failed shows at the next write
		}
	}
	return true, f.Sync()
}
