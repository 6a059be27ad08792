package convert

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"

	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
)

// Disk is a node's own disk, such as a device.Device. Nothing else may write to it.
type Disk interface {
	drbdmeta.Disk
	Size() (int64, error)
}

// ErrNotTheCopy means that a disk is not the one that the record names.
var ErrNotTheCopy = errors.New("the disk does not hold the volume's copy")

// Evidence is what a disk says about its copy. Nodes exchange it as JSON.
type Evidence struct {
	// Metadata has only DiskID if the superblock was destroyed, and also Size if the copy is Converted.
	drbdmeta.Metadata
	DiskSize int64 `json:"diskSize"`
	// End is the size that the disk had when the metadata was written.
	End int64 `json:"end"`
	// Converted means that the disk has only md's metadata, and InSync that this calls the copy complete.
	Converted bool `json:"converted,omitempty"`
	InSync    bool `json:"inSync,omitempty"`
	// Clean means that DRBD has stopped the copy in order, and knew of no difference from the peer.
	Clean bool `json:"clean,omitempty"`
	// Head is a hash that covers the file system's superblock. It is set only if the copy is Clean.
	Head string `json:"head,omitempty"`
}

// Identify returns nil if d is the disk of a node's copy, in any state of the conversion. It reads only a few blocks.
func Identify(d Disk, m *records.Mirror, node string) error {
	_, err := locate(d, m, node)
	return err
}

// Inspect reads the evidence for Decide and Choose from the disk of a node's copy. It writes nothing.
func Inspect(d Disk, m *records.Mirror, node string) (Evidence, error) {
	e, err := locate(d, m, node)
	if err != nil {
		return e, err
	}
	if e.Retired || !e.isUpToDate() || !e.LogIsClean() || e.Flags.Has(drbdmeta.Connected) || e.Base != 0 {
		return e, nil
	}
	// An unreadable sector only costs a resync.
	if clean, err := e.BitmapIsClean(d, e.End); err == nil && clean {
		e.Head = hashRange(d, 0, headSize)
		e.Clean = e.Head != unreadable
	}
	return e, nil
}

// locate finds the copy's metadata. On a disk that has grown, it may still lie at the recorded end. The present end
// comes first, because DRBD leaves an outdated superblock behind when it moves its metadata.
func locate(d Disk, m *records.Mirror, node string) (Evidence, error) {
	own := m.Copy(node)
	if own == nil {
		return Evidence{}, fmt.Errorf("node %s has no copy", node)
	}
	size, err := d.Size()
	if err != nil {
		return Evidence{}, err
	}
	var fingerprinted string
	if p := m.PendingCopy(node); p != nil {
		fingerprinted = p.Fingerprint
	}
	for _, end := range []int64{size, min(size, own.DiskSize)} {
		e, found, err := readEnd(d, end, own.DiskID)
		e.DiskSize, e.End = size, end
		// Once the conversion has begun, an unreadable superblock may be its own torn write.
		if found || errors.Is(err, ErrNotTheCopy) || err != nil && fingerprinted == "" {
			return e, err
		}
	}
	if own.DiskSize > size || fingerprinted == "" || fingerprint(d, own.DiskSize) != fingerprinted {
		return Evidence{}, fmt.Errorf("%w: %w", ErrNotTheCopy, drbdmeta.ErrNoMetadata)
	}
	return Evidence{DiskID: own.DiskID, Retired: true, DiskSize: size, End: own.DiskSize}, nil
}

// readEnd reads the metadata that a disk of end bytes would have. A retired superblock outranks md's, which is then
// unfinished or unused (rule 6).
func readEnd(r io.ReaderAt, end int64, diskID uint64) (e Evidence, found bool, err error) {
	e.Metadata, err = drbdmeta.Read(r, end)
	if err != nil {
		s, mdErr := md.ReadSuperblock(r, end)
		switch {
		case mdErr == nil:
			e = Evidence{DiskID: s.DiskID, Size: s.Size, Converted: true, InSync: s.InSync}
		case !errors.Is(err, drbdmeta.ErrNoMetadata):
			return e, false, fmt.Errorf("read DRBD's superblock: %w", err)
		case !errors.Is(mdErr, md.ErrNoMetadata):
			return e, false, mdErr
		default:
			return e, false, nil
		}
	}
	if e.DiskID != diskID {
		return e, false, fmt.Errorf("%w: it holds another copy", ErrNotTheCopy)
	}
	return e, true, nil
}

// headSize covers the superblocks of XFS and ext4.
const headSize = 4096

const unreadable = "unreadable"

func hashRange(r io.ReaderAt, offset int64, length int) string {
	p := device.AlignedBuffer(length)
	if n, _ := r.ReadAt(p, offset); n < length {
		return unreadable
	}
	sum := sha256.Sum256(p)
	return hex.EncodeToString(sum[:16])
}

// fingerprint names the file system and its state. It includes the activity log, so that it no longer matches once md
// may have changed the data. It is empty if it would match any dead disk.
func fingerprint(r io.ReaderAt, end int64) string {
	head := hashRange(r, 0, headSize)
	if head == unreadable {
		return ""
	}
	return head + "/" + hashRange(r, drbdmeta.LogOffset(end), drbdmeta.LogSize)
}

// isComplete reports whether the copy has a file system that can be mounted, however old.
func (e Evidence) isComplete() bool { return e.InSync || e.Flags.Has(drbdmeta.Consistent) }

func (e Evidence) isUpToDate() bool { return e.Flags.Has(drbdmeta.Consistent | drbdmeta.WasUpToDate) }
