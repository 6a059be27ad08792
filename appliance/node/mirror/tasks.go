package mirror

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/datapath/drbd"
)

// taskState is what a Keeper has done about the requests in the record.
type taskState struct {
	limit         int64     // the resync limit that DRBD has
	limitFor      time.Time // the attachment of the disk to which limit applies
	limitSet      bool
	frontSize     int64
	sizeChecked   time.Time
	growthAllowed time.Time

	discards    int64     // drbd.Resource.Discards
	discarded   time.Time // when a trim or its discards were last seen running
	longTimeout bool      // the link may have the timeout of a trim

	verifying  time.Time // the request of the running verification
	peerLosses int64     // Keeper.peerLosses when it began
}

// runTasks applies the size and the resync limit in the record, and runs a requested verification. The caller holds
// the keeper's turn.
func (k *Keeper) runTasks(ctx context.Context, m *records.Mirror) error {
	if err := k.followSize(ctx, *m); err != nil {
		return err
	}
	f, err := k.protocol.observe(*m)
	if err != nil || !hasDisk(f.state.Disk) {
		return err
	}
	if t := &k.tasks; !t.limitSet || t.limit != m.ResyncLimit || !t.limitFor.Equal(k.disk.attached) {
		if err := k.resource.SetResyncLimit(ctx, m.ResyncLimit); err != nil {
			return err
		}
		t.limit = m.ResyncLimit
		t.limitFor = k.disk.attached
		t.limitSet = true
	}
	if f.connected() {
		if k.tasks.longTimeout && f.state.Role == drbd.Primary && k.isLost(ctx, f.peer()) {
			return k.cutLostPeer(ctx, f.peer())
		}
		if err := k.followTrims(ctx, f.peer()); err != nil {
			return err
		}
	}
	return k.verify(ctx, f)
}

// refreshFront keeps the front of a primary in line with its disk. The caller holds the keeper's turn.
func (k *Keeper) refreshFront(ctx context.Context) error {
	if s, err := k.protocol.device.State(); err != nil || s.Role != drbd.Primary || s.Suspended {
		return err
	}
	return k.reloadFront(ctx, k.resource.RefreshFront)
}

// reloadFront calls reload, which waits for the front's I/O in flight. DRBD may freeze that I/O meanwhile, and only the
// holder of the keeper's turn can end a long freeze.
func (k *Keeper) reloadFront(ctx context.Context, reload func() error) error {
	done := make(chan error, 1)
	go func() { done <- reload() }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(stepInterval):
		}
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepLimit)
		if err := k.endLongFreeze(limited); err != nil {
			k.logStep(actionNone, err)
		}
		cancel()
	}
}

// diskSizeInterval is how often a keeper checks whether its disk has grown.
const diskSizeInterval = 5 * time.Second

// followDiskSize records the size of a disk that has grown, once DRBD's metadata lies at the new end. The next
// attachment finds the metadata by that size, even if the disk has grown again.
func (k *Keeper) followDiskSize(ctx context.Context, m *records.Mirror) error {
	own := m.Copy(k.host.Node)
	if own == nil || time.Since(k.tasks.sizeChecked) < diskSizeInterval {
		return nil
	}
	k.tasks.sizeChecked = time.Now()
	if s, err := k.protocol.device.State(); err != nil || !hasDisk(s.Disk) {
		return err
	}
	path, size, err := k.resource.AttachedDisk()
	if err != nil || size == own.DiskSize {
		return err
	}
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	moved, err := dev.HasMirrorMetadata()
	if err := errors.Join(err, dev.Close()); err != nil || !moved {
		return err
	}
	return k.host.DB.UpdateMirror(ctx, k.resource.VolumeID, func(m *records.Mirror) error {
		if now := m.Copy(k.host.Node); now != nil && now.DiskID == own.DiskID {
			now.DiskSize = size
		}
		return nil
	})
}

// followSize extends the front to the recorded size. It first raises a size that is less than that of a current copy,
// as after an interrupted grow or the restore of an older database.
func (k *Keeper) followSize(ctx context.Context, m records.Mirror) error {
	if actual, _ := k.resource.Size(); actual > m.Size && m.IsCurrent(k.host.Node) && k.ownsMinor.Load() {
		if err := k.recordSize(ctx, actual); err != nil {
			return err
		}
		m.Size = actual
	}
	if k.tasks.frontSize >= m.Size {
		return nil
	}
	if err := k.reloadFront(ctx, func() error { return k.resource.GrowFront(m.Size) }); err != nil {
		return err
	}
	k.tasks.frontSize = m.Size
	return nil
}

// verify lets the primary compare the copies. A verification that is interrupted starts again.
func (k *Keeper) verify(ctx context.Context, f *copyFacts) error {
	request := f.record.Verification
	if request == nil || !request.Finished.IsZero() || f.state.Role != drbd.Primary || !f.inSync() {
		k.tasks.verifying = time.Time{}
		return nil
	}
	if f.state.Connection != drbd.Connected {
		return nil
	}
	if losses := k.peerLosses.Load(); !k.tasks.verifying.Equal(request.Requested) || losses != k.tasks.peerLosses {
		if err := k.resource.Verify(ctx); err != nil {
			return err
		}
		k.tasks.verifying = request.Requested
		k.tasks.peerLosses = losses
		return nil
	}
	return k.host.DB.UpdateMirror(ctx, k.resource.VolumeID, func(m *records.Mirror) error {
		if v := m.Verification; v != nil && v.Requested.Equal(request.Requested) && v.Finished.IsZero() {
			v.Finished = time.Now().UTC()
			v.Different = f.state.OutOfSync
		}
		return nil
	})
}

// DiskRoom returns how large the mirror could be on this node's disk, or 0 if the node has no copy.
func (k *Keeper) DiskRoom() (int64, error) {
	if m := k.record(); m.Copy(k.host.Node) == nil {
		return 0, nil
	}
	_, size, err := k.resource.AttachedDisk()
	return drbd.DataSize(size), err
}

// Grow extends DRBD's device to size, and then records that size for the fronts of all nodes. This node must be the
// primary, and both disks must have room. It can be repeated after an interruption.
func (k *Keeper) Grow(ctx context.Context, size int64) error {
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	f, err := k.protocol.read(ctx)
	switch {
	case err != nil || size <= f.record.Size:
		return err
	case f.state.Role != drbd.Primary || !f.inSync() || f.state.Connection != drbd.Connected:
		return api.Errorf(api.Refused, "a mirrored volume grows only while both copies are current and idle").
			WithHint("wait for the resync or verification: lunarctl volume show %s", k.hooks.Name())
	}
	err = k.host.DB.UpdateMirror(ctx, k.resource.VolumeID, func(m *records.Mirror) error {
		m.GrowingTo = max(m.GrowingTo, size)
		return nil
	})
	if err != nil {
		return err
	}
	if err := k.resource.Resize(ctx, size); err != nil {
		return err
	}
	return k.recordSize(ctx, size)
}

func (k *Keeper) recordSize(ctx context.Context, size int64) error {
	return k.host.DB.UpdateMirror(ctx, k.resource.VolumeID, func(m *records.Mirror) error {
		m.Size = max(m.Size, size)
		return nil
	})
}

// FollowSize gives the front the size that the database has now.
func (k *Keeper) FollowSize(ctx context.Context) error {
	m, err := k.host.DB.Mirror(ctx, k.resource.VolumeID)
	if err == nil {
		err = k.takeTurn(ctx)
	}
	if err != nil {
		return err
	}
	defer k.endTurn()
	return k.followSize(ctx, m)
}
