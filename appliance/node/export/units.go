package export

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/iscsi/scsi"
)

var (
	_ scsi.Canceller    = (*volume.MovableUnit)(nil)
	_ scsi.CachedReader = (*volume.MovableUnit)(nil)
	_ scsi.MapQuerier   = (*volume.MovableUnit)(nil)
	_ scsi.Copier       = (*volume.MovableUnit)(nil)
)

// unitKey names an image for as long as it keeps its path.
type unitKey struct{ volumeID, path string }

// Unit is an exported image. It is one logical unit, however many LUNs map it.
type Unit struct {
	lu    *scsi.LogicalUnit
	image *volume.MovableUnit
	naa   string       // in hex
	size  atomic.Int64 // as last reported to initiators
	luns  int          // number of LUNs that map it; guarded by the change lock

	closedBy atomic.Pointer[SiteRule] // that keeps it unavailable, at least to new sessions; nil: none

	place    atomic.Pointer[unitKey]       // where its image is; after a move, ahead of its key in the table
	swapping atomic.Pointer[chan struct{}] // closed at the end of its last hold; nil: it has had none
}

// acquireUnit takes a reference to the unit of a LUN's image, and opens it for the first. The
// caller holds the change lock.
func (tbl *Table) acquireUnit(ctx context.Context, l records.LUN) (*Unit, error) {
	key := unitKey{l.VolumeID, l.Path}
	if u := tbl.unit(key); u != nil {
		u.luns++
		return u, nil
	}
	if u := tbl.unitByNAA(l.NAA); u != nil && tbl.followUnit(ctx, u, key) {
		u.luns++
		return u, nil
	}
	if tbl.withheld.has(key) {
		return nil, errWithheld
	}
	v := tbl.deps.Volumes.ByID(l.VolumeID)
	if v == nil {
		return nil, api.Errorf(api.NotFound, "its volume no longer exists")
	}
	att, release := v.Borrow()
	if att == nil {
		return nil, api.Errorf(api.Unavailable, "volume %s is not available: %s", v.Name(), v.OfflineReason())
	}
	defer release()
	var u *Unit
	err := v.UnlessVacant(ctx, att, func(ctx context.Context) (err error) {
		u, err = tbl.OpenUnit(ctx, att, l)
		return err
	})
	if err != nil {
		return nil, err
	}
	tbl.addUnit(key, u)
	return u, nil
}

func (tbl *Table) addUnit(key unitKey, u *Unit) {
	tbl.lineage.add(u)
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.units.put(key, u)
}

// OpenUnit opens a LUN's image as a logical unit, without adding it to the table.
func (tbl *Table) OpenUnit(ctx context.Context, att *volumes.Attachment, l records.LUN) (*Unit, error) {
	naa, err := hex.DecodeString(l.NAA)
	if err != nil {
		return nil, fmt.Errorf("NAA %q: %w", l.NAA, err)
	}
	if err := att.CheckReachable(); err != nil {
		return nil, err
	}
	image, err := att.IO.OpenImage(ctx, l.Path)
	if err != nil {
		return nil, err
	}
	if image.Size() < layout.Sector {
		return nil, errors.Join(api.Errorf(api.Refused, "image %s is smaller than one sector: resize it first",
			l.Path), image.Close(ctx))
	}
	if err := checkNotSuperseded(ctx, att, l.Path); err != nil {
		return nil, errors.Join(err, image.Close(ctx))
	}
	o := tbl.unitOptions(l, naa)
	o.PhysicalBlock = physicalBlock(att.Device)
	movable := volume.NewMovableUnit(image)
	lu, err := scsi.NewLogicalUnit(movable, o)
	u, key := &Unit{lu: lu, image: movable, naa: l.NAA, luns: 1}, unitKey{l.VolumeID, l.Path}
	if err == nil { // before any host sees it
		state, _ := att.State()
		tbl.delayUnit(key, u)
		access := volumeAccess{state: accessStates[state], singlePathHold: tbl.deps.SinglePathHold}
		err = tbl.setUnitState(key, u, access, portGroupCache{})
	}
	if err != nil {
		_ = image.Close(ctx)
		return nil, err
	}
	u.place.Store(&key)
	u.size.Store(image.Size())
	return u, nil
}

// checkNotSuperseded refuses the old file of an image that has moved. An unreadable mark does not keep hosts from a disk.
func checkNotSuperseded(ctx context.Context, att *volumes.Attachment, path string) error {
	if _, _, snapshot := protocol.CutSnapshotPath(path); snapshot {
		return nil
	}
	if by, _ := att.SupersededBy(ctx, path); by != "" {
		return api.Errorf(api.Refused, "image %s has moved to %s, and this file lacks the writes since then", path, by).
			WithHint("%s", volumes.SupersededHint)
	}
	return nil
}

func (tbl *Table) unitOptions(l records.LUN, naa []byte) scsi.UnitOptions {
	_, readOnly := imageName("", l.Path)
	return scsi.UnitOptions{
		NAA: naa, Serial: l.Serial, Thin: true, ReadOnly: readOnly, Shared: tbl.deps.Membership.Current().Shared,
		Predecessors: tbl.lineage.predecessors(l.NAA),
	}
}

// placeholderUnit returns the unit that initiators see while a LUN's image cannot be opened here.
// They keep the path, and use others until it is ready.
func (tbl *Table) placeholderUnit(l records.LUN) (*scsi.LogicalUnit, error) {
	naa, err := hex.DecodeString(l.NAA)
	if err != nil {
		return nil, fmt.Errorf("NAA %q: %w", l.NAA, err)
	}
	o := tbl.unitOptions(l, naa)
	o.Absent = true
	o.Predecessors = func(*scsi.LogicalUnit) []*scsi.LogicalUnit { return tbl.lineage.of(l.NAA) }
	lu, err := scsi.NewLogicalUnit(nil, o)
	if err == nil {
		err = tbl.setPlaceholderState(unitKey{l.VolumeID, l.Path}, lu, portGroupCache{})
	}
	return lu, err
}

// physicalBlock returns the device's physical block size as 512 or 4096, the two sizes that
// hypervisors support.
func physicalBlock(d *device.Device) int {
	if d.PhysicalBlock <= 512 {
		return 512
	}
	return 4096
}

// releaseUnit drops a reference to a unit, and closes the image with the last. The caller holds the
// change lock.
func (tbl *Table) releaseUnit(ctx context.Context, u *Unit) error {
	if u.luns--; u.luns > 0 {
		return nil
	}
	u.image.Stop() //nolint:contextcheck // the timer of waiting operations outlives the call
	return tbl.reservations.retire(u, func() error {
		// Nothing refers to the image any more, so a cancelled ctx must not leave it open.
		closing, stop := withCloseGrace(ctx)
		defer stop()
		return u.image.Close(closing)
	})
}

// withCloseGrace returns a context that ends closeGrace after ctx, or after the call if ctx has ended.
func withCloseGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	extended, cancel := context.WithCancel(context.WithoutCancel(ctx))
	unregister := context.AfterFunc(ctx, func() { time.AfterFunc(closeGrace, cancel) })
	return extended, func() {
		unregister()
		cancel()
	}
}

// closeGrace is how long an image may go on closing after the caller's context has ended.
const closeGrace = time.Second

// serves reports whether a logical unit is that of an image which this node serves.
func (tbl *Table) serves(lu *scsi.LogicalUnit) bool {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	_, found := tbl.units.keys[lu]
	return found
}

// unitByNAA returns the unit with that NAA, or nil if this node does not serve it.
func (tbl *Table) unitByNAA(naa string) *Unit {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	if found := tbl.units.byNAA[naa]; len(found) > 0 {
		return found[len(found)-1]
	}
	return nil
}

func (tbl *Table) findUnit(match func(*Unit) bool) *Unit {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	for _, u := range tbl.units.byKey {
		if match(u) {
			return u
		}
	}
	return nil
}

func (tbl *Table) unit(key unitKey) *Unit {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return tbl.units.byKey[key]
}

// CapacityChanged is like CheckUnitSize, but takes the volume's name.
func (tbl *Table) CapacityChanged(volume, path string) {
	v, err := tbl.deps.Volumes.ByName(volume)
	if err != nil {
		return
	}
	tbl.CheckUnitSize(v.ID, path)
}

// checkSize notifies initiators if the image was resized, by any node.
func (u *Unit) checkSize() {
	if size := u.image.Size(); u.size.Swap(size) != size {
		u.lu.CapacityChanged()
	}
}

// CheckUnitSize notifies initiators if an exported image has another size.
func (tbl *Table) CheckUnitSize(volumeID, path string) {
	if u := tbl.unit(unitKey{volumeID, path}); u != nil {
		u.checkSize()
	}
}

// CheckUnits notifies initiators of each unit that is short of space or has another size. It
// reports whether there is work for ReopenGoneImages.
func (tbl *Table) CheckUnits() (gone bool) {
	for _, u := range tbl.exportedUnits() {
		u.lu.CheckSpace()
		u.checkSize()
		gone = gone || u.image.Gone()
	}
	return gone
}

func (tbl *Table) exportedUnits() []*Unit {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	out := make([]*Unit, 0, len(tbl.units.byKey))
	for _, u := range tbl.units.byKey {
		out = append(out, u)
	}
	return out
}

func (tbl *Table) unitsByKey() map[unitKey]*Unit {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return maps.Clone(tbl.units.byKey)
}
