package volumes

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/datapath/device"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// Attachment holds a volume's device, data path and fencer on a node that has a path to its LUN.
// Package failover decides which node coordinates the volume.
type Attachment struct {
	Device  *device.Device
	IO      *volume.Volume
	Fencer  *Fencer        // nil on a node that is in no cluster
	Mirror  *mirror.Keeper // nil for a volume on a shared disk
	added   time.Time      // Created of the record that it was opened for
	size    int64          // of the device, when it was opened
	unguard func()         // unregisters the device from the guard

	lun            *lunCheck
	cache          cacheSelector
	stopWatching   func() // ends the deviceWatcher
	outage         atomic.Pointer[outageVerdict]
	changingDevice atomic.Bool // Attacher.WhileIdle has suspended I/O as fenced, although no reservation blocks it

	space           atomic.Pointer[protocol.Space] // the coordinator's last answer
	sizeAlarm       atomic.Pointer[string]         // set while the device is too small
	FileSystemAlarm atomic.Pointer[string]         // set by reconcile.Monitor on ext4 errors
}

// close closes the data path, the fencer and the device. If images are open, it closes nothing and
// reports stillOpen.
func (att *Attachment) close(ctx context.Context) (stillOpen bool, err error) {
	if err := att.IO.Close(); err != nil {
		return true, err
	}
	att.stopWatching()
	att.unguard()
	return false, errors.Join(att.Fencer.close(ctx), att.Device.Close(), att.Mirror.Close(ctx))
}

// ReasonOutdated is the OfflineReason of a volume whose attachment was outdated.
const ReasonOutdated = "its disk or its fencing has changed since this node opened it"

// Outdated reports whether the volume must be opened anew to match its present record.
func (att *Attachment) Outdated(r *records.Volume) bool {
	return !att.added.Equal(r.Created) || att.Fencer.leaseWithdrawn(r)
}

// Redirect turns redirected I/O on or off at the user's request.
func (att *Attachment) Redirect(ctx context.Context, on bool) error {
	return att.IO.Redirect(ctx, volume.UserRequest, on)
}

// State returns how this node reaches the volume, and why.
func (att *Attachment) State() (api.State, api.StateReason) {
	s := att.IO.Status()
	if s.Reason&volume.Fenced != 0 && att.changingDevice.Load() {
		s.Reason = s.Reason&^volume.Fenced | volume.NoDiskConnectivity
	}
	reason := api.StateReason{Causes: api.CausesNamed(att.causeNames(s.State, s.Reason)...)}
	for _, alarm := range []*string{att.lun.alarm(), att.sizeAlarm.Load(), att.FileSystemAlarm.Load()} {
		if alarm != nil {
			reason.Alarms = append(reason.Alarms, *alarm)
		}
	}
	return api.State(s.State), reason
}

// CheckSize sets an alarm while the device is smaller than when it was attached or than its grown
// file system, and reports whether the alarm has changed. The kernel only fails I/O past the end,
// with misleading errors.
func (att *Attachment) CheckSize() (changed bool) {
	size, err := att.Device.Size()
	att.followGrowth()
	required := att.IO.RequiredSize()
	if err != nil || size < required && att.Device.Removed() {
		return false // the path's state reports this
	}
	if size >= required {
		return att.sizeAlarm.Swap(nil) != nil
	}
	text := fmt.Sprintf("the LUN shrank from %s to %s: I/O beyond its new end fails; grow it back",
		api.FormatSize(required), api.FormatSize(size))
	if size >= att.size {
		text = fmt.Sprintf("the volume has grown to %s, but this node sees %s of its LUN: %s",
			api.FormatSize(required), api.FormatSize(size), RescanAdvice)
	}
	was := att.sizeAlarm.Swap(&text)
	return was == nil || *was != text
}

// QuerySpace asks the coordinator for the volume's space. Without an answer within limit it returns
// the last known value.
func (att *Attachment) QuerySpace(ctx context.Context, limit time.Duration) protocol.Space {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if space, err := att.IO.Space(ctx); err == nil {
		att.space.Store(&space)
	}
	return att.LastSpace()
}

// LastSpace returns the last answer to QuerySpace, or zero.
func (att *Attachment) LastSpace() protocol.Space {
	if space := att.space.Load(); space != nil {
		return *space
	}
	return protocol.Space{}
}

// Counters returns the volume's I/O counts on this node.
func (att *Attachment) Counters() api.Counters {
	s := att.IO.Status()
	return api.Counters{
		DirectRead: apiCount(s.DirectRead), DirectWrite: apiCount(s.DirectWrite), CachedRead: apiCount(s.CachedRead),
		RedirectedRead: apiCount(s.RedirectedRead), RedirectedWrite: apiCount(s.RedirectedWrite), Metadata: apiCount(s.Metadata),
	}
}

func apiCount(c volume.Count) api.Count { return api.Count{IOs: uint64(c.IOs), Bytes: uint64(c.Bytes)} }

// KeyMissing reports whether this node's incarnation could not register on the LUN.
func (att *Attachment) KeyMissing() bool { return att.lun.noKey.Load() }

// FileSystemID returns the UUID of the volume's file system, or "" if it is not known.
func (att *Attachment) FileSystemID() string { return att.lun.uuid }
