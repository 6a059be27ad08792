package raid

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/md"
)

// maxCopies allows for two copies and the replacement of one.
const maxCopies = 3

// Create completes the record of a new mirror of one or two copies, and returns the metadata of each for md.Format. The
// record may be stored once all copies have that. The first copy has the data; equal says that the second has the same.
func Create(volumeID string, m *records.Mirror, equal bool) []md.Copy {
	m.Format = records.MirrorFormatMD
	m.Copies = slices.Clone(m.Copies)
	formats := make([]md.Copy, len(m.Copies))
	var current []string
	for i, c := range m.Copies {
		formats[i] = SpareCopy(volumeID, m, c)
		if i == 0 || equal {
			formats[i].Slot = i
			current = append(current, c.Node)
		}
	}
	makeCurrent(m, current...)
	markFull(m)
	return formats
}

// SpareCopy returns the metadata for md.Format that a disk must have before AddCopy.
func SpareCopy(volumeID string, m *records.Mirror, c records.MirrorCopy) md.Copy {
	return md.Copy{VolumeID: volumeID, DiskID: c.DiskID, DiskSize: c.DiskSize, Size: m.Size, Slot: md.Spare}
}

func errUnknownCurrent() error {
	return api.Errorf(api.Refused, "it is not known which copy of the volume is current").
		WithHint("start the nodes of all copies, or choose one with `lunarctl volume mirror use`")
}

// AddCopy is a change for records.Catalog.UpdateMirror. The coordinator then fills the new copy.
func AddCopy(m *records.Mirror, c records.MirrorCopy) error {
	switch old := m.Copy(c.Node); {
	case old != nil && old.DiskID == c.DiskID: // an earlier attempt has succeeded
		return nil
	case old != nil:
		return api.Errorf(api.Refused, "node %s already has a copy of the volume", c.Node)
	}
	if err := checkRoom(m, c); err != nil {
		return err
	}
	c.FullResync = true
	m.Copies = append(slices.Clone(m.Copies), c)
	return nil
}

// ReplaceCopy is a change for records.Catalog.UpdateMirror. The coordinator then fills the new disk, which finally takes
// the place of its node's copy.
func ReplaceCopy(m *records.Mirror, c records.MirrorCopy) error {
	switch {
	case m.Disk(c.ID()) != nil: // an earlier attempt has succeeded
		return nil
	case m.Copy(c.Node) == nil:
		return api.Errorf(api.Refused, "node %s has no copy of the volume", c.Node)
	case m.PendingCopy(c.Node) != nil:
		return api.Errorf(api.Refused, "the copy on node %s has not been converted to the new mirror format", c.Node).
			WithHint("wait for the conversion; or remove the copy, and then add the new disk")
	}
	if err := checkRoom(m, c); err != nil {
		return err
	}
	c.FullResync = true
	m.Replacement = c
	return nil
}

// checkRoom refuses a further disk.
func checkRoom(m *records.Mirror, c records.MirrorCopy) error {
	switch {
	case len(m.Current) == 0:
		return errUnknownCurrent()
	case m.IsReplacing():
		return api.Errorf(api.Refused, "the disk of node %s is being replaced", m.Replacement.Node).
			WithHint("wait until that has finished, or cancel it")
	case len(m.Copies) >= maxCopies:
		return api.Errorf(api.Refused, "the volume already has %d copies", len(m.Copies)).WithHint("remove one first")
	case md.Room(c.DiskSize) < m.CopySize():
		return api.Errorf(api.Refused, "the disk of node %s is too small for the volume", c.Node)
	}
	return nil
}

// CancelReplacement is a change for records.Catalog.UpdateMirror. It refuses once the disk has become a copy.
func CancelReplacement(m *records.Mirror, id records.CopyID) error {
	if m.Replacement.ID() == id {
		m.Replacement = records.MirrorCopy{}
	}
	if m.Disk(id) != nil {
		return api.Errorf(api.Refused, "the replacement of the disk of node %s has already finished", id.Node)
	}
	return nil
}

// RemoveStaleCopy is a change for records.Catalog.UpdateMirror, so it needs no coordinator. It refuses after a restore,
// because the copy that is left could be stale, and would win.
func RemoveStaleCopy(m *records.Mirror, node string) error {
	switch {
	case len(m.Current) == 0:
		return errUnknownCurrent()
	case m.IsCurrent(node):
		return api.Errorf(api.Refused, "the copy on node %s is current, so only the coordinator can remove it", node).
			WithHint("bring the volume online")
	}
	m.Copies = slices.DeleteFunc(slices.Clone(m.Copies), func(c records.MirrorCopy) bool { return c.Node == node })
	if m.Replacement.Node == node {
		m.Replacement = records.MirrorCopy{}
	}
	if len(m.Copies) < 2 { // no difference is left, and no verification could finish
		m.Verification = nil
	}
	isPending := func(c records.MirrorCopy) bool { return m.PendingCopy(c.Node) != nil }
	if !slices.ContainsFunc(m.Copies, isPending) {
		m.Conversion = nil
	}
	return nil
}

// Inspect reads a copy's superblock on the copy's node. It first ends the copy's session and waits for its I/O.
type Inspect func(ctx context.Context, c records.MirrorCopy) (md.Superblock, error)

// Offline decides which copies of a volume without a coordinator are current. Any node may do that. The superblocks are
// read after the record, and a term writes the record before it writes to a copy, so a late decision fails.
type Offline struct {
	Store    Store
	VolumeID string
	Inspect  Inspect
}

func (o Offline) read(ctx context.Context) (records.Mirror, error) {
	m, err := o.Store.MirrorInTerm(ctx, o.VolumeID, 0)
	if errors.Is(err, store.ErrConflict) {
		return m, api.Errorf(api.Busy, "the volume has a coordinator")
	}
	return m, err
}

func (o Offline) inspect(ctx context.Context, m *records.Mirror, node string) (copySuperblock, error) {
	if err := checkConverted(m, node); err != nil {
		return copySuperblock{}, err
	}
	c := m.Copy(node)
	sb, err := o.Inspect(ctx, *c)
	if err != nil {
		return copySuperblock{}, fmt.Errorf("the copy on node %s: %w", c.Node, err)
	}
	return copySuperblock{sb, c.Node}, checkIdentity(o.VolumeID, c, sb)
}

// choose records the current copies. The others may have gone on by themselves, which no bitmap covers (rule 12).
func (o Offline) choose(ctx context.Context, m records.Mirror, nodes ...string) error {
	makeCurrent(&m, nodes...)
	setFollowers(&m)
	markFull(&m)
	err := o.Store.ReplaceMirror(ctx, o.VolumeID, m, 0)
	if !errors.Is(err, store.ErrConflict) {
		return err
	}
	// The conflict may come from this write's own first attempt.
	if now, readErr := o.Store.Mirror(ctx, o.VolumeID); readErr == nil && slices.Equal(now.Current, m.Current) {
		return nil
	}
	return err
}

// Use makes a node's copy the only current copy, whatever it lacks.
func (o Offline) Use(ctx context.Context, node string) error {
	m, err := o.read(ctx)
	if err != nil {
		return err
	}
	if m.Copy(node) == nil {
		return api.Errorf(api.Refused, "node %s has no copy of the volume", node)
	}
	chosen, err := o.inspect(ctx, &m, node)
	if err != nil {
		return err
	}
	if !chosen.InSync {
		return api.Errorf(api.Refused, "the copy on node %s is unusable, because its resync has not finished", node).
			WithHint("bring another copy back, or restore the images from a backup")
	}
	return o.choose(ctx, m, node)
}

// ErrUndecided means that the superblocks do not show which copy is current. An administrator must choose.
var ErrUndecided = errors.New("it is not known which copy is current")

// FindCurrent returns the nodes that Resolve would name, given the superblock of each node's copy.
func FindCurrent(superblocks map[string]md.Superblock) ([]string, error) {
	var all []copySuperblock
	for node, sb := range superblocks {
		all = append(all, copySuperblock{sb, node})
	}
	winners, err := chooseRestored(all)
	return nodesOf(winners), err
}

// Resolve finds the current copies of a record that names none, as after a restore of the database (rule 13).
func (o Offline) Resolve(ctx context.Context) error {
	m, err := o.read(ctx)
	if err != nil || len(m.Current) > 0 {
		return err
	}
	all := make([]copySuperblock, len(m.Copies))
	for i := range m.Copies {
		if all[i], err = o.inspect(ctx, &m, m.Copies[i].Node); err != nil {
			return err
		}
	}
	winners, err := chooseRestored(all)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUndecided, err)
	}
	return o.choose(ctx, m, nodesOf(winners)...)
}
