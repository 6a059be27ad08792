package volumes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/node/events"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/operation"
	"lunar/datapath/device"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

// AttacherDeps holds the arguments of NewAttacher.
type AttacherDeps struct {
	Node             string // this node's name
	Log              *slog.Logger
	DB               *cluster.DB
	Engine           *uring.Engine
	ReadCache        *readcache.Store // may be nil
	Shutdown         *operation.Shutdown
	Storage          config.Storage
	FenceAgent       fence.AgentOptions
	InFlight         time.Duration // time limit of a write in flight, for fencing by lease
	VolumeClock      func(lane int) volume.CommandTimer
	OpenReservations func(path string) (ReservedLUN, error)
	Changes          *operation.ChangeLock
	Events           *events.Recorder
	Membership       *lease.Manager
	Volumes          *Table
	Mirrors          *mirror.Host
}

// Attacher finds a volume's device, registers this node on it, and opens the data path.
type Attacher struct {
	deps         AttacherDeps
	scanner      deviceScanner
	outagePoller clock.Poller
}

// NewAttacher returns an Attacher. It starts no goroutine.
func NewAttacher(d AttacherDeps) *Attacher {
	return &Attacher{
		deps:         d,
		outagePoller: clock.Poller{Period: outageInterval},
	}
}

// Attach opens the best device of a volume. The caller passes the result to WatchDevice and then to
// Volume.SetAttachment.
func (attacher *Attacher) Attach(ctx context.Context, r records.Volume) (*Attachment, error) {
	if r.Mirrored() {
		return attacher.attachMirror(ctx, r)
	}
	finder := attacher.finder(r)
	dev, err := finder.open(ctx)
	if err != nil {
		return nil, err
	}
	unreadable := slices.Contains(finder.unread, dev.Path)
	if unreadable { // its reservation commands may hang too
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, probeLimit)
		defer cancel()
	}
	att, err := attacher.attachDevice(ctx, r, dev, unreadable)
	if err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	att.awaitFirstProbe(ctx)
	return att, nil
}

// attachDevice builds an attachment on dev. On success the attachment owns dev.
func (attacher *Attacher) attachDevice(
	ctx context.Context, r records.Volume, dev *device.Device, unreadable bool,
) (*Attachment, error) {
	size, err := dev.Size()
	if err != nil {
		return nil, err
	}
	att := &Attachment{Device: dev, size: size, added: r.Created,
		lun: &lunCheck{uuid: r.UUID, wake: make(chan struct{}, 1)}}
	if r.UUID == "" { // recorded by an older release
		att.lun.uuid = fileSystemIDs(ctx, dev.Path)[dev.Path]
	}
	if att.Fencer, err = attacher.openFencer(ctx, r, dev.Path, att.lun); err != nil {
		return nil, err
	}
	if err := attacher.deps.Membership.GuardDevice(r.ID, dev); err != nil {
		return nil, errors.Join(err, att.Fencer.close(ctx))
	}
	att.unguard = func() { attacher.deps.Membership.UnguardDevice(r.ID) }
	att.IO, err = volume.Open(ctx, volume.Options{
		ID: r.ID, Name: r.Name, Node: protocol.NodeID(attacher.deps.Node), Device: dev, Engine: attacher.deps.Engine,
		Log: attacher.deps.Log, Verify: att.lun.verify, Unreadable: unreadable,
		Fenced: func(err error) { attacher.deps.Membership.ReportFenced(r.ID, err) }, Clock: attacher.deps.VolumeClock,
		ReadCache: attacher.deps.ReadCache, LeaseHolds: attacher.deps.Membership.MayServeCached,
	})
	if err != nil {
		att.unguard()
		return nil, errors.Join(err, att.Fencer.close(ctx))
	}
	att.cache = cacheSelector{store: attacher.deps.ReadCache, membership: attacher.deps.Membership}
	return att, nil
}

// WhileIdle calls do with the volume's I/O suspended and new mounts blocked. It fails if this node
// has the volume mounted.
func (attacher *Attacher) WhileIdle(ctx context.Context, v *Volume, att *Attachment, do func() error) error {
	v.mountMu.Lock()
	defer v.mountMu.Unlock()
	if v.MountedBy.Load() != 0 {
		return errors.New("the volume is still mounted here")
	}
	was := att.IO.Status().Reason & volume.Fenced
	att.changingDevice.Store(was == 0)
	defer att.changingDevice.Store(false)
	err := att.IO.Suspend(ctx, volume.Fenced)
	if err == nil {
		err = do()
	}
	switch chooseIdleEnd(idleFacts{err: err, wasFenced: was != 0}) {
	case idleReportFenced:
		attacher.deps.Membership.ReportFenced(v.ID, err)
	case idleResume:
		att.IO.Resume(volume.Fenced)
	case idleStay:
	}
	return err
}
