package volumes

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// RetryInterval is how often volumes and LUNs that are not available are tried again.
const RetryInterval = 5 * time.Second

// Volume holds this node's state of one volume, on line or not.
type Volume struct {
	tbl          *Table
	ID           string         // never changes
	record       records.Volume // guarded by Table.mu
	recordSetAt  uint64         // Table.RecordVersion after the last change of record; guarded by Table.mu
	unit         atomic.Int64   // the AllocationUnit of record
	Adding       atomic.Bool    // it is given up again if it does not come online
	AllowForeign atomic.Bool    // accept it even if another cluster or node owns it
	Shared       atomic.Bool    // another node has been seen to take part in it
	PathLost     atomic.Bool    // as last published to the cluster
	MountedBy    atomic.Uint64  // incarnation of this node that may have it mounted; 0: none

	AbsentSince atomic.Pointer[time.Time] // since when it has been unreachable, or nil

	// EndlessQueue is set while this node fences by lease, and its multipath map queues without a time limit.
	EndlessQueue atomic.Bool

	fencingSince atomic.Pointer[time.Time] // see SetFencing
	diskPaths    atomic.Pointer[api.DiskPaths]

	unmounters atomic.Int32 // see ExpectUnmount

	mountMu sync.Mutex // while it is held, no mount begins on this node

	attachMu   sync.RWMutex // read-locked by borrowers, write-locked to change the attachment
	attachment *Attachment  // nil: off line
	reason     string       // why it is off line
	attachErr  error
}

// Name returns the volume's current name.
func (v *Volume) Name() string { return v.Record().Name }

// DiskPaths returns this node's SAN paths to the volume, as last counted.
func (v *Volume) DiskPaths() api.DiskPaths {
	if paths := v.diskPaths.Load(); paths != nil {
		return *paths
	}
	return api.DiskPaths{}
}

// SetDiskPaths sets the result of DiskPaths.
func (v *Volume) SetDiskPaths(paths api.DiskPaths) { v.diskPaths.Store(&paths) }

// ExpectUnmount makes this node answer the volume's snapshots only when they are finished, until the
// caller calls done.
func (v *Volume) ExpectUnmount() (done func()) {
	v.unmounters.Add(1)
	return func() { v.unmounters.Add(-1) }
}

// UnmountExpected reports whether the volume is being ejected, or ExpectUnmount is in force.
func (v *Volume) UnmountExpected() bool { return v.unmounters.Load() > 0 || v.Record().Ejecting }

// Borrow returns the attachment, which stays valid until the caller calls release. It returns nil
// while the volume is off line.
func (v *Volume) Borrow() (att *Attachment, release func()) {
	v.attachMu.RLock()
	if v.attachment == nil {
		v.attachMu.RUnlock()
		return nil, func() {}
	}
	return v.attachment, v.attachMu.RUnlock
}

// TryBorrow is like Borrow, but returns nil instead of waiting while the attachment is changing.
func (v *Volume) TryBorrow() (att *Attachment, release func()) {
	if !v.attachMu.TryRLock() {
		return nil, func() {}
	}
	if v.attachment == nil {
		v.attachMu.RUnlock()
		return nil, func() {}
	}
	return v.attachment, v.attachMu.RUnlock
}

// OfflineReason returns why the volume is off line, as text for the user.
func (v *Volume) OfflineReason() string {
	v.attachMu.RLock()
	defer v.attachMu.RUnlock()
	return v.reason
}

// SetAttachment waits for all borrowers and sets the attachment, or nil and the reason.
func (v *Volume) SetAttachment(att *Attachment, reason string) {
	v.attachMu.Lock()
	defer v.attachMu.Unlock()
	v.attachment, v.reason = att, reason
	v.attachErr = nil
}

// SetAttachError is SetAttachment for an attempt that has failed.
func (v *Volume) SetAttachError(err error) {
	v.attachMu.Lock()
	defer v.attachMu.Unlock()
	v.attachment, v.reason = nil, err.Error()
	v.attachErr = err
}

// AttachError returns the error behind OfflineReason, or nil.
func (v *Volume) AttachError() error {
	v.attachMu.RLock()
	defer v.attachMu.RUnlock()
	return v.attachErr
}

// ReasonEjected is the OfflineReason of a volume that is ejected from the cluster.
const ReasonEjected = "ejected"

// Detach waits for all borrowers and closes the attachment. The volume must follow no coordinator
// any more: borrowers that wait for one fail. Unless images are still open, it calls detached before
// anybody can see that the volume is offline.
func (v *Volume) Detach(ctx context.Context, reason string, detached func()) error {
	if att, release := v.Borrow(); att != nil {
		att.IO.GoOffline()
		release()
	}
	v.attachMu.Lock()
	defer v.attachMu.Unlock()
	if v.attachment == nil {
		return nil
	}
	stillOpen, err := v.attachment.close(ctx)
	if stillOpen {
		v.attachment.IO.StayOnline()
		return err
	}
	v.attachment, v.reason = nil, reason
	detached()
	return err
}

// TryInspect calls fn with the attachment, or with nil and the reason why there is none. It returns
// false, without the call, while the volume is being attached or detached.
func (v *Volume) TryInspect(fn func(att *Attachment, reason string)) bool {
	if !v.attachMu.TryRLock() {
		return false
	}
	defer v.attachMu.RUnlock()
	fn(v.attachment, v.reason)
	return true
}

// ClaimMount records that an incarnation of this node may mount the volume. It waits for WhileIdle.
func (v *Volume) ClaimMount(incarnation uint64) {
	v.mountMu.Lock()
	defer v.mountMu.Unlock()
	v.MountedBy.Store(incarnation)
}

// Record returns this node's copy of the volume's record in the database.
func (v *Volume) Record() records.Volume {
	v.tbl.mu.RLock()
	defer v.tbl.mu.RUnlock()
	return v.record
}

// SetRecord replaces this node's copy of the record.
func (v *Volume) SetRecord(r records.Volume) { v.SetRecordReadAt(r, math.MaxUint64) }

// SetRecordReadAt is SetRecord for a record that was read after Table.RecordVersion had returned version. It refuses
// if this node's copy has been replaced since, because that copy may be newer.
func (v *Volume) SetRecordReadAt(r records.Volume, version uint64) bool {
	v.tbl.mu.Lock()
	defer v.tbl.mu.Unlock()
	if v.recordSetAt > version {
		return false
	}
	v.tbl.recordVersion++
	v.recordSetAt = v.tbl.recordVersion
	v.record = r
	v.unit.Store(r.AllocationUnit)
	return true
}

// AllocationUnit returns the bytes that a first write fills. It takes no lock.
func (v *Volume) AllocationUnit() int64 { return cmp.Or(v.unit.Load(), protocol.DefaultAllocationUnit) }

// SetName changes the name in this node's copy of the record.
func (v *Volume) SetName(name string) {
	v.tbl.mu.Lock()
	defer v.tbl.mu.Unlock()
	v.record.Name = name
}

// SuspendIO pauses the volume's I/O for a lost session, and waits until none is under way. It fails
// while the volume is being attached or detached.
//
// It also leaves the coordinator. Otherwise resumed I/O could get new grants in the name of the lost incarnation, which
// the coordinator drops without a recall once that incarnation is retired.
func (v *Volume) SuspendIO(ctx context.Context) error {
	if !v.attachMu.TryRLock() {
		return fmt.Errorf("volume %s is going online or offline", v.Name())
	}
	defer v.attachMu.RUnlock()
	if v.attachment == nil {
		return nil
	}
	v.attachment.IO.Orphan()
	return v.attachment.IO.Suspend(ctx, volume.LeaseLost)
}

// ReasonTakenOffline returns the OfflineReason of a volume that the user took off line here.
func ReasonTakenOffline(name string) string {
	return fmt.Sprintf("it was taken off line on this node; `lunarctl volume online %s` brings it back", name)
}

// AutoDefragment returns the setting of background defragmentation, with the bandwidth that applies.
func (v *Volume) AutoDefragment() api.AutoDefragment { return v.Record().AutoDefragment() }
