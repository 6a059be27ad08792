package records

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// Mirror is the record of a mirrored volume's copies. It has its own key among the election keys, so that a campaign
// can compare it and every node watches it.
type Mirror struct {
	Size           int64 `json:"size"`           // of the mirrored device, in bytes
	SectorSize     int   `json:"sectorSize"`     // logical
	PhysicalSector int   `json:"physicalSector"` // as reported to hosts

	// Until 0.10: nodes of 0.8 need DRBD's minor and the sealed secret of its link during a rolling update.
	Minor  int    `json:"minor"`
	Secret []byte `json:"secret"`

	// LinkNonce changes whenever Current becomes empty, so that no term from before a restore passes for a later one.
	// For nodes of 0.8 it also extends Secret.
	LinkNonce string `json:"linkNonce,omitempty"`

	// Format is the engine whose metadata the copies have: MirrorFormatMD, or "" for DRBD.
	Format string `json:"format,omitempty"`
	// Conversion is set while the copies are converted from DRBD's format.
	Conversion *MirrorConversion `json:"conversion,omitempty"`
	// BitmapIncomplete means that the latest term has written data whose bit in md's bitmap may not be on the disks.
	BitmapIncomplete bool `json:"bitmapIncomplete,omitempty"`

	Copies []MirrorCopy `json:"copies"` // one or two; with md, three while a disk is replaced
	// Current has the nodes whose copies have every acknowledged write. It is empty if that is unknown, as after a
	// restore of the database.
	Current []string `json:"current,omitempty"`
	// Replacement is a disk that takes the place of its node's copy once it has been filled. It is zero if there is none.
	Replacement MirrorCopy `json:"replacement,omitzero"`

	// GrowingTo is the size that the last grow has asked for. If that was interrupted, one copy may have it already.
	// It is never cleared, because the other copy may learn the new size only long after Size has been raised.
	GrowingTo int64 `json:"growingTo,omitempty"`

	ResyncLimit  int64               `json:"resyncLimit,omitempty"` // bytes per second; 0: the default
	Verification *MirrorVerification `json:"verification,omitempty"`
	// Unreadable has ranges of the device that no current copy could read. md's bad-block log lacks those of a last
	// copy, so the next coordinator needs this list to test them again.
	Unreadable []MirrorRange `json:"unreadable,omitempty"`
	// Damage says what the unreadable ranges belong to.
	Damage []MirrorDamage `json:"damage,omitempty"`

	Revision int64 `json:"-"` // at which the record was last written
}

// MirrorFormatMD is the Format of a mirror on md RAID1.
const MirrorFormatMD = "md"

// mirrorWWIDPrefix is device.MirrorFrontPrefix.
const mirrorWWIDPrefix = "lunar-mirror-"

// Mirrored reports whether the volume lies on local disks, which its Mirror record names. The WWID says so, because an
// older release would drop a new field when it rewrites the record.
func (v Volume) Mirrored() bool { return strings.HasPrefix(v.WWID, mirrorWWIDPrefix) }

// MirrorCopy is the disk of one node.
type MirrorCopy struct {
	Node   string `json:"node"`
	WWID   string `json:"wwid"`
	Device string `json:"device"` // where the disk was when it was added
	// DiskID is in the copy's metadata. It tells the copy from an earlier copy of the volume, which may look the same.
	DiskID uint64 `json:"diskId,string"`
	// DiskSize is the size that the disk had when the metadata was placed at its end.
	DiskSize int64 `json:"diskSize"`
	// NewDiskSize asks the next term to move the metadata to the end of the enlarged disk. OldDiskSize is set from that
	// move until the metadata at the old place has been erased.
	NewDiskSize int64 `json:"newDiskSize,omitempty"`
	OldDiskSize int64 `json:"oldDiskSize,omitempty"`
	// StaleSince is when the copy was removed from Mirror.Current; zero if it is current or has never been.
	StaleSince time.Time `json:"staleSince,omitzero"`
	// FullResync means that md's bitmap may not cover the differences of this copy, which is not current.
	FullResync bool `json:"fullResync,omitempty"`
	// ResyncBegun means that md has been given this copy to resync since it was last current.
	ResyncBegun bool `json:"resyncBegun,omitempty"`
	// Follower means that the copy has every acknowledged write, but is not current until the resync after a crash ends.
	Follower bool `json:"follower,omitempty"`
	// ReadErrors counts the reads that met an unreadable sector, and LastReadError is the time of the latest.
	ReadErrors    int64     `json:"readErrors,omitempty"`
	LastReadError time.Time `json:"lastReadError,omitzero"`
}

// CopyID identifies a copy or a replacement. It stays the same when a replacement becomes its node's copy.
type CopyID struct {
	Node   string
	DiskID uint64
}

// ID returns the identity of the copy.
func (c *MirrorCopy) ID() CopyID { return CopyID{c.Node, c.DiskID} }

// MirrorVerification is the last comparison of the copies.
type MirrorVerification struct {
	Requested time.Time `json:"requested"`
	Finished  time.Time `json:"finished,omitzero"`
	Different int64     `json:"different,omitempty"` // bytes
	Repaired  int64     `json:"repaired,omitempty"`  // bytes
	// Position is the offset up to which the other fields describe the device. An interrupted run resumes there.
	Position int64          `json:"position,omitempty"`
	Damage   []MirrorDamage `json:"damage,omitempty"`
}

// MirrorDamage is the stored form of api.MirrorDamage.
type MirrorDamage struct {
	Kind     string `json:"kind"`
	Image    string `json:"image,omitempty"`
	Snapshot string `json:"snapshot,omitempty"`
	File     string `json:"file,omitempty"`
	Offset   int64  `json:"offset"`
	Length   int64  `json:"length"`
}

// MirrorRange is a range of bytes of a mirrored device.
type MirrorRange struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// CopySize returns the size for which each copy needs room.
func (m *Mirror) CopySize() int64 { return max(m.Size, m.GrowingTo) }

// Copy returns a node's copy, or nil.
func (m *Mirror) Copy(node string) *MirrorCopy {
	if i := slices.IndexFunc(m.Copies, func(c MirrorCopy) bool { return c.Node == node }); i >= 0 {
		return &m.Copies[i]
	}
	return nil
}

// IsReplacing reports whether the mirror has a Replacement.
func (m *Mirror) IsReplacing() bool { return m.Replacement.Node != "" }

// Disks returns the copies, and then the replacement if there is one.
func (m *Mirror) Disks() []*MirrorCopy {
	disks := make([]*MirrorCopy, 0, len(m.Copies)+1)
	for i := range m.Copies {
		disks = append(disks, &m.Copies[i])
	}
	if m.IsReplacing() {
		disks = append(disks, &m.Replacement)
	}
	return disks
}

// Disk returns a copy or the replacement, or nil.
func (m *Mirror) Disk(id CopyID) *MirrorCopy {
	if c := m.Copy(id.Node); c != nil && c.DiskID == id.DiskID {
		return c
	}
	if m.IsReplacing() && m.Replacement.ID() == id {
		return &m.Replacement
	}
	return nil
}

// IsCurrentDisk reports whether a disk is its node's copy, and that copy is current.
func (m *Mirror) IsCurrentDisk(id CopyID) bool {
	c := m.Copy(id.Node)
	return c != nil && c.DiskID == id.DiskID && m.IsCurrent(id.Node)
}

// IsCurrent reports whether a node's copy is known to have every acknowledged write.
func (m *Mirror) IsCurrent(node string) bool { return slices.Contains(m.Current, node) }

// IsOnlyCurrent reports whether a node's copy is current, and no other copy is.
func (m *Mirror) IsOnlyCurrent(node string) bool { return slices.Equal(m.Current, []string{node}) }

// IsStale reports whether another copy is known to be current, and the node's copy is not.
func (m *Mirror) IsStale(node string) bool { return len(m.Current) > 0 && !m.IsCurrent(node) }

// WithCurrent returns the record in which exactly the given nodes are current. It does not change m.
func (m Mirror) WithCurrent(now time.Time, nodes ...string) Mirror {
	m.Copies = slices.Clone(m.Copies)
	for i := range m.Copies {
		switch c := &m.Copies[i]; {
		case slices.Contains(nodes, c.Node):
			c.StaleSince = time.Time{}
		case m.IsCurrent(c.Node):
			c.StaleSince = now.UTC()
		}
	}
	m.Current = slices.Compact(slices.Sorted(slices.Values(nodes)))
	if len(nodes) == 0 {
		m.LinkNonce = rand.Text()
		m.Replacement = MirrorCopy{} // it may have become the latest copy since, so nothing must overwrite it
	}
	return m
}

// Mirror reads the record of a mirrored volume.
func (c *Catalog) Mirror(ctx context.Context, volumeID string) (m Mirror, err error) {
	err = c.kv.Retry(ctx, func(ctx context.Context) error {
		r, err := store.Get[Mirror](ctx, c.kv, store.MirrorKeys+volumeID)
		m = r.Value
		m.Revision = r.Revision
		return err
	})
	if err != nil {
		return m, fmt.Errorf("cluster: mirror of volume %s: %w", volumeID, err)
	}
	return m, nil
}

// MirrorInTerm reads the record on the condition for the term that ReplaceMirror has. It returns store.ErrConflict if
// that fails.
func (c *Catalog) MirrorInTerm(ctx context.Context, volumeID string, term int64) (m Mirror, err error) {
	err = c.kv.Retry(ctx, func(ctx context.Context) error {
		resp, err := c.kv.Etcd.Txn(ctx).If(store.CreatedAt(store.CoordinatorKeys+volumeID, term)).
			Then(clientv3.OpGet(store.MirrorKeys + volumeID)).Commit()
		if err != nil {
			return store.Unavailable(err)
		}
		if !resp.Succeeded {
			return store.ErrConflict
		}
		found := resp.Responses[0].GetResponseRange().Kvs
		if len(found) == 0 {
			return store.ErrNotFound
		}
		r, err := store.Decode[Mirror](found[0])
		m = r.Value
		m.Revision = r.Revision
		return err
	})
	if err != nil {
		return m, fmt.Errorf("cluster: mirror of volume %s: %w", volumeID, err)
	}
	return m, nil
}

// AnyTerm lets ReplaceMirror ignore the volume's coordinator.
const AnyTerm = -1

// ReplaceMirror stores m if the record is still at m.Revision, and the volume's coordinator key was created at the
// revision term. A term of 0 demands that the volume has no coordinator. It writes even a record that has not changed,
// so that a concurrent change fails. It returns store.ErrConflict if a condition fails.
//
// No error proves that m was not stored. An attempt whose answer was lost makes the next attempt conflict, and after
// any other error an attempt may still take effect until the record changes.
func (c *Catalog) ReplaceMirror(ctx context.Context, volumeID string, m Mirror, term int64) error {
	key := store.MirrorKeys + volumeID
	op, err := store.PutOp(key, &m)
	if err != nil {
		return err
	}
	guards := []clientv3.Cmp{store.Present(key), clientv3.Compare(clientv3.ModRevision(key), "=", m.Revision)}
	if term != AnyTerm {
		guards = append(guards, store.CreatedAt(store.CoordinatorKeys+volumeID, term))
	}
	err = c.kv.Retry(ctx, func(ctx context.Context) error {
		stored, err := c.kv.Commit(ctx, guards, op)
		if err == nil && !stored {
			return store.ErrConflict
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("cluster: update the mirror of volume %s: %w", volumeID, err)
	}
	return nil
}

// UpdateMirror changes the record regardless of the coordinator; change may run several times. It must not add a node
// to Current, or remove one whose copy stays.
func (c *Catalog) UpdateMirror(ctx context.Context, volumeID string, change func(*Mirror) error) error {
	_, err := store.Update(ctx, c.kv, store.MirrorKeys+volumeID, func(m *Mirror) ([]clientv3.Cmp, error) {
		return nil, change(m)
	})
	return err
}

// ForgetCurrentCopies marks as unknown which copies are current, for all mirrors. A database that has been restored
// may name a copy that has become stale since.
func (c *Catalog) ForgetCurrentCopies(ctx context.Context) error {
	all, _, err := store.List[Mirror](ctx, c.kv, store.MirrorKeys)
	for i := 0; i < len(all) && err == nil; i++ {
		_, err = store.Update(ctx, c.kv, all[i].Key, func(m *Mirror) ([]clientv3.Cmp, error) {
			*m = m.WithCurrent(time.Time{})
			for j := range m.Copies {
				m.Copies[j].StaleSince = time.Time{}
			}
			return nil, nil
		})
	}
	return err
}
