package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/device"
	"lunar/datapath/drbd"
	"lunar/internal/clock"
)

const (
	// stepInterval is how often a keeper looks at DRBD. It bounds the time for which a failed disk counts as current.
	stepInterval = 200 * time.Millisecond
	// stepLimit bounds one step. A promotion or demotion interrupts it.
	stepLimit = time.Minute
	// retryPause follows a step that has failed, and a connection that DRBD keeps dropping.
	retryPause = time.Second
	// longFreeze is how long I/O may stay frozen before the keeper does the work of the kernel's helper.
	longFreeze = 5 * time.Second
	// closeLimit bounds the release of the devices.
	closeLimit = 20 * time.Second
)

// Hooks are the calls that a Keeper makes.
type Hooks struct {
	Name func() string // of the volume
	// Changed reports a new Status. It must not block.
	Changed func()
	// WhileIdle calls do while the volume is not mounted here and no I/O waits for the front. Otherwise it fails.
	WhileIdle func(ctx context.Context, do func() error) error
	// Mounted reports whether this node may have the volume mounted.
	Mounted func() bool
}

// Keeper keeps one mirrored volume's front on this node, and the node's copy if it has one.
type Keeper struct {
	host     *Host
	log      *slog.Logger
	resource drbd.Resource
	protocol protocol
	hooks    Hooks
	front    string
	opened   records.Mirror // the record when the keeper was opened

	latest     atomic.Pointer[records.Mirror]
	status     atomic.Pointer[elections.CopyStatus] // nil: this node has no copy
	peerLosses atomic.Int64                         // counts the questions of the kernel's helper
	trims      atomic.Int32                         // that are running
	ownsMinor  atomic.Bool                          // the resource may exist. Otherwise other software may use its minor.
	stop       context.CancelFunc
	running    sync.WaitGroup

	interrupt   atomic.Pointer[context.CancelFunc] // ends the running step
	turn        chan struct{}                      // full while DRBD is being changed; guards what follows
	disk        diskState
	frozenSince time.Time
	reporter    reporter
	tasks       taskState
}

// Open creates the front of a mirrored volume, and attaches this node's copy. A disk that cannot be attached is no
// error: the node redirects, and Status has the cause. The caller calls Start, and in the end Close.
func (h *Host) Open(ctx context.Context, v *records.Volume) (*Keeper, error) {
	if err := h.checkOwnKernel(); err != nil {
		return nil, err
	}
	m, err := h.DB.Mirror(ctx, v.ID)
	if err != nil {
		return nil, err
	}
	k := &Keeper{
		host: h, log: h.Log.With("volume", v.Name), resource: drbd.Resource{VolumeID: v.ID, Minor: m.Minor},
		opened: m, turn: make(chan struct{}, 1), stop: func() {},
	}
	k.protocol = protocol{self: h.Node, volumeID: v.ID, device: linkedResource{k.resource, h, &k.ownsMinor}, store: h.DB}
	k.latest.Store(&k.opened)
	k.protocol.attachedAnew.Store(true) // also a disk that an earlier process has attached
	exists, err := h.removeLeftovers(ctx, k.resource)
	if err != nil {
		return nil, err
	}
	k.ownsMinor.Store(exists)
	if err := h.reserveMinor(m.Minor, k); err != nil {
		return nil, err
	}
	if err := k.open(ctx, &m); err != nil {
		h.releaseMinor(m.Minor)
		return nil, err
	}
	return k, nil
}

func (k *Keeper) open(ctx context.Context, m *records.Mirror) (err error) {
	if k.ownsMinor.Load() { // it was left by a killed lunard, whose helper is gone
		if err := errors.Join(k.host.prepareKernel(ctx), k.resource.Abandon(ctx)); err != nil {
			return err
		}
	}
	if err := k.keepDisk(ctx, m); err != nil {
		k.log.Error("cannot attach this node's copy of the mirror", "error", err)
	}
	if k.front, err = k.resource.CreateFront(m.Size); err != nil && drbd.Check(ctx) == nil {
		k.front, err = k.resource.CreateFront(m.Size) // Check has loaded device-mapper
	}
	return err
}

// OpenFront opens the device through which this node reaches the volume.
func (k *Keeper) OpenFront() (*device.Device, error) {
	dev, err := device.Open(k.front)
	if err == nil { // a closed front does not show them, and hosts must see the same sizes on all nodes
		dev.LogicalBlock = k.opened.SectorSize
		dev.PhysicalBlock = k.opened.PhysicalSector
	}
	return dev, err
}

// Start runs the keeper until Close.
func (k *Keeper) Start(ctx context.Context, hooks Hooks) {
	k.hooks = hooks
	ctx, k.stop = context.WithCancel(context.WithoutCancel(ctx))
	k.running.Go(func() {
		for pause := time.Duration(0); clock.Sleep(ctx, pause) == nil; {
			pause = k.step(ctx)
		}
	})
}

// Close releases the copy and removes the front, which must be closed and unmounted. It accepts a nil receiver.
func (k *Keeper) Close(ctx context.Context) error {
	if k == nil {
		return nil
	}
	k.stop()
	k.running.Wait()
	defer k.host.releaseMinor(k.resource.Minor)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
	defer cancel()
	k.recordBypass(ctx)
	if k.hooks.Mounted != nil && k.hooks.Mounted() {
		return errors.New("the mirror stays attached, because the volume is still mounted")
	}
	if !k.ownsMinor.Load() {
		return k.resource.RemoveFront(ctx)
	}
	if err := k.resource.Abandon(ctx); err != nil {
		return err
	}
	if k.host.mustLinger(ctx, k.resource) {
		k.host.linger(ctx, k.resource)
		return k.resource.RemoveFront(ctx)
	}
	return errors.Join(takeDown(ctx, k.resource), k.resource.RemoveFront(ctx))
}

// recordBypass makes a last attempt at protocol.forget, because the next process will not know of a bypassed disk.
func (k *Keeper) recordBypass(ctx context.Context) {
	m := k.record()
	if _, _ = k.protocol.observe(m); !k.protocol.bypassed.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, closeLimit/4)
	defer cancel()
	if _, err := k.protocol.step(ctx, m); err != nil {
		k.log.Error("cannot record that this node's copy of the mirror may lack the latest writes", "error", err)
	}
}

// Status returns the status of this node's copy, or nil if it has none.
func (k *Keeper) Status() *elections.CopyStatus { return k.status.Load() }

// record returns the latest record of the mirror that this keeper has seen.
func (k *Keeper) record() records.Mirror {
	last := k.latest.Load()
	if m := k.host.Membership.Current(); m != nil {
		if seen := m.View().Mirrors[k.resource.VolumeID]; seen.Revision > last.Revision {
			k.latest.CompareAndSwap(last, &seen)
			return seen
		}
	}
	return *last
}

// step does the pending work, and returns the pause before the next step.
func (k *Keeper) step(parent context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(parent, stepLimit)
	defer cancel()
	if s, err := k.protocol.device.State(); err == nil && s.Role == drbd.Primary && !k.hooks.Mounted() {
		if err := k.Demote(ctx); err != nil && !k.hooks.Mounted() {
			k.log.Warn("cannot demote this node's copy of the mirror; retrying", "error", err)
		}
	}
	select {
	case k.turn <- struct{}{}:
		defer k.endTurn()
	default:
		return stepInterval
	}
	m := k.record()
	err := k.keepDisk(ctx, &m)
	k.interrupt.Store(&cancel) // only now: an attachment is not worth interrupting
	defer k.interrupt.Store(nil)
	var done action
	if err == nil {
		done, err = k.protocol.step(ctx, m)
	}
	err = cmp.Or(k.endLongFreeze(ctx), err) // after the end of the term, each step fails to write the record
	if err == nil && done == actionNone {
		err = k.runTasks(ctx, &m)
	}
	err = cmp.Or(err, k.refreshFront(ctx), k.followDiskSize(ctx, &m))
	if errors.Is(err, store.ErrConflict) || errors.Is(err, drbd.ErrFrozen) || errors.Is(ctx.Err(), context.Canceled) {
		return stepInterval
	}
	k.report(parent, done, err)
	if err != nil || k.reporter.isRejected() {
		return retryPause
	}
	return stepInterval
}

// endLongFreeze asks the database again if the kernel's helper has failed or was refused. DRBD does not ask again.
func (k *Keeper) endLongFreeze(ctx context.Context) error {
	s, err := k.protocol.device.State()
	if err != nil || !s.IsFrozenPrimary() || s.Connection.Established() {
		k.frozenSince = time.Time{}
		return err
	}
	if k.frozenSince.IsZero() {
		k.frozenSince = time.Now()
	}
	if time.Since(k.frozenSince) < longFreeze {
		return nil
	}
	k.frozenSince = time.Time{}
	// The peer cannot become current again between the record and the thaw, because only this goroutine adds it.
	if err := k.resource.Disconnect(ctx); err != nil {
		return err
	}
	if err = k.protocol.fencePeer(ctx); err == nil {
		return k.resource.ResumeIO(ctx)
	}
	if isFinalRefusal(err) && k.hooks.Mounted() { // the volume cannot be unmounted, so only the guard can thaw (rule 6)
		k.host.Membership.EndIncarnation(fmt.Sprintf("the I/O of volume %s is frozen, and %v", k.hooks.Name(), err))
	}
	return fmt.Errorf("I/O stays frozen: %w", err)
}

// takeTurn waits until nothing else changes DRBD. It ends a step that may be waiting for the database.
func (k *Keeper) takeTurn(ctx context.Context) error {
	for patience := time.NewTicker(stepInterval); ; {
		select {
		case k.turn <- struct{}{}:
			patience.Stop()
			return nil
		case <-ctx.Done():
			patience.Stop()
			return fmt.Errorf("wait for another change of the mirror: %w", ctx.Err())
		case <-patience.C:
			if cancel := k.interrupt.Load(); cancel != nil {
				(*cancel)()
			}
		}
	}
}

func (k *Keeper) endTurn() { <-k.turn }

// Promote makes this node the primary for a term whose predecessor can no longer read, and opens the front. The caller
// has claimed the mount.
func (k *Keeper) Promote(ctx context.Context, t *elections.Term) error {
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	err := k.followSize(ctx, k.record())
	if err == nil {
		err = k.protocol.promote(ctx, t.Key())
	}
	if err != nil {
		return fmt.Errorf("promote this node's copy of the mirror: %w", err)
	}
	return nil
}

// Demote closes the front and makes this node a secondary. It fails while the volume is mounted here.
func (k *Keeper) Demote(ctx context.Context) error {
	return k.hooks.WhileIdle(ctx, func() error {
		if err := k.takeTurn(ctx); err != nil {
			return err
		}
		defer k.endTurn()
		_, _ = k.protocol.observe(k.record()) // the disk may have failed since the last step
		return k.resource.Abandon(ctx)
	})
}

// Use makes this node's copy the only current copy, whatever it lacks. It fails if the volume has a coordinator.
func (k *Keeper) Use(ctx context.Context) error {
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	return k.protocol.use(ctx)
}
