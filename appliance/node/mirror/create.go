package mirror

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"reflect"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/datapath/device"
	"lunar/datapath/device/mapper"
	"lunar/datapath/drbdmeta"
	"lunar/datapath/filesystem"
	"lunar/datapath/md"
)

// DiskInfo describes a local disk that is to hold a copy.
type DiskInfo struct {
	Path           string `json:"path"`
	WWID           string `json:"wwid"`
	DiskSize       int64  `json:"diskSize"`
	SectorSize     int    `json:"sectorSize"`
	PhysicalSector int    `json:"physicalSector"`
	Content        string `json:"content,omitempty"` // for users; empty if the disk is blank
	// FileSystem is the UUID of the file system at the disk's start, even without a mirror's metadata.
	FileSystem string `json:"fileSystem,omitempty"`

	// The rest is set only for a disk that is a copy of a mirror.
	UUID string `json:"uuid,omitempty"` // of its file system
	Head string `json:"head,omitempty"` // a hash that covers the file system's superblock
	CopyMetadata
}

// CopyMetadata is what the superblock at a disk's end says about its copy.
type CopyMetadata struct {
	DiskID uint64 `json:"diskId,string"`
	Size   int64  `json:"size"` // of the data
	// Complete means that the copy has a whole file system, however old.
	Complete bool `json:"complete,omitempty"`
	// Exactly one of these is set.
	MD   *md.Superblock       `json:"md,omitempty"`
	DRBD *drbdmeta.Superblock `json:"drbd,omitempty"`
}

// ReadCopyMetadata reads the superblock that a disk of diskSize bytes would have, in either format. DRBD's outranks
// md's, which is unfinished until the conversion has erased DRBD's.
func ReadCopyMetadata(disk io.ReaderAt, diskSize int64) (CopyMetadata, error) {
	if old, err := drbdmeta.Read(disk, diskSize); err == nil {
		complete := old.Flags.Has(drbdmeta.Consistent)
		return CopyMetadata{DiskID: old.DiskID, Size: old.Size, Complete: complete, DRBD: &old.Superblock}, nil
	}
	sb, err := md.ReadSuperblock(disk, diskSize)
	if err != nil {
		return CopyMetadata{}, err
	}
	return CopyMetadata{DiskID: sb.DiskID, Size: sb.Size, Complete: sb.InSync, MD: &sb}, nil
}

// Inspect describes a disk, or says why this node cannot keep a copy on it. It writes nothing.
func (h *Host) Inspect(ctx context.Context, path string) (info DiskInfo, err error) {
	if err := h.prepareKernel(ctx); err != nil {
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
		Path: dev.Path, WWID: dev.WWID, DiskSize: size, SectorSize: dev.LogicalBlock, PhysicalSector: dev.PhysicalBlock,
	}
	found, err := dev.Probe()
	if err != nil || len(found) == 0 {
		return info, err
	}
	info.Content = found[0].String()
	head, err := readHead(dev)
	if err != nil {
		return info, err
	}
	info.FileSystem = device.FileSystemID(head)
	if isCopy, err := dev.HasMirrorMetadata(); err != nil || !isCopy {
		return info, err
	}
	metadata, err := ReadCopyMetadata(dev, size)
	if errors.Is(err, md.ErrNoMetadata) || errors.Is(err, md.ErrDamaged) || err == nil && metadata.DiskID == 0 {
		return info, nil // other software has made it, or it is of no use
	}
	if err != nil {
		return info, err
	}
	sum := sha256.Sum256(head)
	info.UUID = info.FileSystem
	info.Head = hex.EncodeToString(sum[:])
	info.CopyMetadata = metadata
	return info, nil
}

// NewCopy orders a node to overwrite a disk that it has inspected.
type NewCopy struct {
	Disk     DiskInfo `json:"disk"`
	Metadata md.Copy  `json:"metadata"`

	// Zero asks for a disk that reads as zeroes, if it can do that quickly. Of two such disks, the second lacks only
	// what mkfs has written to the first, so it gets the second slot and needs no full resync.
	Zero bool `json:"zero,omitempty"`
	// Format is the file system to create on the first copy. It is empty for any other copy.
	Format string `json:"format,omitempty"`
	UUID   string `json:"uuid,omitempty"` // for that file system
}

// CreatedCopy is the result of CreateCopy.
type CreatedCopy struct {
	Zeroed bool `json:"zeroed,omitempty"`
}

// CreateCopy turns a disk into a copy of a mirror, and leaves it unused. All its data is lost.
func (h *Host) CreateCopy(ctx context.Context, order NewCopy) (out CreatedCopy, err error) {
	now, err := h.Inspect(ctx, order.Disk.Path)
	if err != nil {
		return out, err
	}
	if !reflect.DeepEqual(now, order.Disk) {
		return out, api.Errorf(api.Busy, "%s on node %s has changed since it was checked", now.Path, h.Node).
			WithHint("repeat the command")
	}
	if out.Zeroed, err = writeCopy(ctx, &order); err != nil {
		return out, fmt.Errorf("node %s: create a copy on %s: %w", h.Node, now.Path, err)
	}
	return out, nil
}

func writeCopy(ctx context.Context, order *NewCopy) (zeroed bool, err error) {
	dev, err := device.Open(order.Disk.Path)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	if order.Zero {
		if zeroed, err = zeroQuickly(ctx, dev); err != nil {
			return false, err
		}
	}
	if err := filesystem.Wipe(dev); err != nil {
		return false, err
	}
	if zeroed && order.Format == "" {
		order.Metadata.Slot = 1
	}
	if err := md.Format(dev, order.Metadata); err != nil {
		return false, err
	}
	if err := dev.StopWriting(); err != nil || order.Format == "" {
		return zeroed, err
	}
	if err := formatThroughArray(ctx, dev, order); err != nil {
		return false, err
	}
	return zeroed, dev.Sync() // md ignores the errors of flushes
}

// stopFormatLimit bounds the wait until udev has closed the devices that were made for mkfs.
const stopFormatLimit = 30 * time.Second

// formatThroughArray runs mkfs on an array that has only this disk, so that the bitmap notes what the other copy lacks.
// The array needs no gate, because no record names the copy yet.
func formatThroughArray(ctx context.Context, disk *device.Device, order *NewCopy) (err error) {
	leg, err := openPlainLeg(disk, order.Metadata)
	if err != nil {
		return fmt.Errorf("map the disk for mkfs: %w", err)
	}
	array := md.ArrayOf(order.Metadata.VolumeID)
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopFormatLimit)
		defer cancel()
		err = errors.Join(err, array.Stop(ctx), leg.Close(), disk.WaitUnused(ctx))
	}()
	if err := array.Assemble(ctx, md.Leg{Path: leg.Name()}); err != nil {
		return err
	}
	dev, err := device.Open(array.Path())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	// A discard would count as a write of the whole device.
	return filesystem.Format(ctx, dev, filesystem.FormatOptions{
		FS: filesystem.Type(order.Format), UUID: order.UUID, Force: true, NoDiscard: true,
	})
}

// openPlainLeg maps the part of a disk that md must see. The kernel removes the mapping after its last use, so a killed
// lunard leaves only the array, which the next lunard stops.
func openPlainLeg(disk *device.Device, c md.Copy) (leg *os.File, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(disk.Fd(), &st); err != nil {
		return nil, err
	}
	mapping := mapper.Device("lunar-format-" + c.VolumeID)
	status, err := mapping.Create()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, mapping.RemoveAfterUse()) }()
	err = mapping.Switch(mapper.Table{
		Sectors: uint64(md.LegSize(c.DiskSize) / 512), Target: "linear",
		Parameters: fmt.Sprintf("%d:%d 0", unix.Major(st.Rdev), unix.Minor(st.Rdev)),
	})
	if err != nil {
		return nil, err
	}
	return os.Open(status.Path())
}

const (
	// zeroLimit is how long a disk may take to zero itself. A slower disk gets a first resync in the background.
	zeroLimit = 30 * time.Second
	zeroStep  = 1 << 30
)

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
