package convert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
)

// Store is the part of records.Catalog that holds a mirror's record. Reads are linearizable.
type Store interface {
	Mirror(ctx context.Context, volumeID string) (records.Mirror, error)
	UpdateMirror(ctx context.Context, volumeID string, change func(*records.Mirror) error) error
}

// Due reports whether a node should call Copy now (rule 7). working has the nodes whose disks are reachable.
func Due(m *records.Mirror, node string, working []string) bool {
	p := m.PendingCopy(node)
	if p == nil {
		return false
	}
	// A copy that is behind waits even after a restore. Its source could otherwise be chosen anew, and look equal.
	behind := m.IsStale(node) || slices.ContainsFunc(m.Conversion.Pending, func(other records.PendingCopy) bool {
		return other.DiskID != p.DiskID && other.BitmapEnd != 0
	})
	return p.Slot != md.Spare && !behind || slices.ContainsFunc(working, func(other string) bool {
		return m.Copy(other) != nil && m.PendingCopy(other) == nil && !m.IsStale(other)
	})
}

// conversion is one attempt to convert a node's copy.
type conversion struct {
	db       Store
	volumeID string
	node     string
	disk     Disk
	found    Evidence
}

// Copy converts a node's copy, if that is pending, and then records that md may use it. It can be repeated after any
// error or interruption. Calls for one copy must not overlap. After ErrUndecided, it needs `volume mirror use`.
func Copy(ctx context.Context, db Store, volumeID, node string, d Disk) error {
	m, err := db.Mirror(ctx, volumeID)
	if err != nil || m.PendingCopy(node) == nil {
		return err
	}
	c := conversion{db: db, volumeID: volumeID, node: node, disk: d}
	if err := c.run(ctx, &m); err != nil {
		return fmt.Errorf("convert the copy on node %s: %w", node, err)
	}
	return nil
}

func (c *conversion) run(ctx context.Context, m *records.Mirror) (err error) {
	// A killed process may have left its last step in the disk's cache, and the next step must not overtake it.
	if err := c.disk.Sync(); err != nil {
		return err
	}
	if c.found, err = locate(c.disk, m, c.node); err != nil {
		return err
	}
	if !c.found.Converted {
		if err := c.format(ctx, m); err != nil {
			return err
		}
	}
	// This also heals the sector if a power cut has left it unreadable.
	if err := drbdmeta.Erase(c.disk, c.found.End); err != nil {
		return err
	}
	return c.record(ctx, func(m *records.Mirror) {
		m.Conversion.Pending = slices.DeleteFunc(m.Conversion.Pending, func(p records.PendingCopy) bool {
			isRecorded := slices.ContainsFunc(m.Copies, func(o records.MirrorCopy) bool { return o.DiskID == p.DiskID })
			return p.DiskID == c.found.DiskID || !isRecorded
		})
		if len(m.Conversion.Pending) == 0 {
			m.Conversion = nil
		}
	})
}

// format retires DRBD's superblock, and writes md's metadata at the disk's present end.
func (c *conversion) format(ctx context.Context, m *records.Mirror) error {
	// After a restore, the superblocks could not show that the source is the later copy. An administrator would have to
	// choose, and could no longer choose this copy (rule 7).
	if m.PendingCopy(c.node).Slot == md.Spare && len(m.Current) == 0 {
		return fmt.Errorf("%w: the database has been restored", ErrUndecided)
	}
	if room := md.Room(c.found.DiskSize); room < m.Size {
		return fmt.Errorf("its disk has room for %d of %d bytes", room, m.Size)
	}
	if err := c.eraseLeftover(m); err != nil {
		return err
	}
	if !c.found.Retired {
		sum := fingerprint(c.disk, c.found.End)
		if err := c.record(ctx, func(m *records.Mirror) { m.PendingCopy(c.node).Fingerprint = sum }); err != nil {
			return err
		}
	}
	if err := drbdmeta.Retire(c.disk, c.found.End, c.found.Metadata); err != nil {
		return err
	}
	if err := c.moveToEnd(); err != nil {
		return err
	}
	// If the disk grows before the next attempt, only the record can tell where the metadata is.
	if err := c.record(ctx, func(*records.Mirror) {}); err != nil {
		return err
	}
	return md.Format(c.disk, md.Copy{
		VolumeID: c.volumeID, DiskID: c.found.DiskID, DiskSize: c.found.End, Size: m.Size,
		Slot: m.PendingCopy(c.node).Slot, Changed: c.changedRanges(m),
	})
}

// changedRanges returns what the other copy lacks, if that keeps its data. No step overwrites DRBD's bitmap.
func (c *conversion) changedRanges(m *records.Mirror) (changed []md.Range) {
	end := m.PendingCopy(c.node).BitmapEnd
	if end == 0 {
		return nil
	}
	all := []md.Range{{Length: m.Size}}
	if c.found.Size != m.Size { // a power cut has destroyed the superblock
		return all
	}
	err := c.found.ScanBitmap(c.disk, end, func(offset int64) {
		changed = append(changed, md.Range{Offset: offset, Length: drbdmeta.ExtentSize})
	})
	if err != nil {
		return all
	}
	return changed
}

// eraseLeftover erases a superblock at the recorded end if the metadata has moved, because 0.8 would fall back on it.
// One within the data stays: it is a guest's to overwrite, and could even be a guest's data.
func (c *conversion) eraseLeftover(m *records.Mirror) error {
	end := m.Copy(c.node).DiskSize
	at := drbdmeta.SuperblockOffset(end)
	if at >= drbdmeta.SuperblockOffset(c.found.End) || at < cmp.Or(c.found.Size, m.Size) {
		return nil
	}
	if left, err := drbdmeta.Read(c.disk, end); err != nil || left.DiskID != c.found.DiskID {
		return nil //nolint:nilerr // nobody can take it for the copy's superblock
	}
	return drbdmeta.Erase(c.disk, end)
}

// moveToEnd moves the retired superblock to the present end of a disk that has grown. The array may need that room, and
// md's metadata may cover the old place.
func (c *conversion) moveToEnd() error {
	old := c.found.End
	c.found.End = c.found.DiskSize
	if drbdmeta.SuperblockOffset(old) == drbdmeta.SuperblockOffset(c.found.End) {
		return nil
	}
	if err := drbdmeta.Retire(c.disk, c.found.End, c.found.Metadata); err != nil {
		return err
	}
	return drbdmeta.Erase(c.disk, old)
}

var errNotPending = errors.New("the record no longer lists the copy for conversion")

// record stores where the metadata is, together with a change of the record, as long as the copy is pending.
func (c *conversion) record(ctx context.Context, change func(*records.Mirror)) error {
	return c.db.UpdateMirror(ctx, c.volumeID, func(m *records.Mirror) error {
		if p := m.PendingCopy(c.node); p == nil || p.DiskID != c.found.DiskID {
			return errNotPending
		}
		m.Copy(c.node).DiskSize = c.found.End
		change(m)
		return nil
	})
}
