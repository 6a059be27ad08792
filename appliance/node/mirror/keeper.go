package mirror

import (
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
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/front"
	"lunar/datapath/layout"
	"lunar/internal/clock"
)

const (
	stepInterval = 200 * time.Millisecond
	// stepLimit bounds one step. A promotion or demotion interrupts it.
	stepLimit = time.Minute
	// retryPause follows a step that has failed.
	retryPause = time.Second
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
	// ReadFromCopy is volume.Volume.ReadFromCopy.
	ReadFromCopy func(permit context.Context, disk *device.Device) error
	// VisitUsers is coordinator.Maintenance.VisitUsers. It returns ErrNotMounted while this node has no coordinator.
	VisitUsers func(context.Context, layout.Ranges, func(coordinator.Use)) error
}

// Keeper keeps one mirrored volume's front on this node, the node's copy if it has one, and the array while the node
// coordinates.
type Keeper struct {
	host      *Host
	log       *slog.Logger
	volumeID  string
	hooks     Hooks
	front     front.Front
	frontPath string
	opened    records.Mirror // the record when the keeper was opened
	disks     localDisks
	ownReads  ownReads

	latest    atomic.Pointer[records.Mirror]
	status    atomic.Pointer[elections.CopyStatus] // nil: this node has no copy
	termGates atomic.Pointer[gates]                // term.gates, for those who cannot wait for the turn
	stop      context.CancelFunc
	stepping  sync.WaitGroup

	interrupt      atomic.Pointer[context.CancelFunc] // ends the running step
	turn           chan struct{}                      // full while the mirror is being changed; guards what follows
	term           *term
	frontSize      int64
	lastComparison lastComparison
	conversion     conversionState
	reporter       reporter
}

// Open creates the front of a mirrored volume. A disk that cannot be used is no error: the node redirects, and Status
// has the cause. The caller calls Start, and in the end Close.
func (h *Host) Open(ctx context.Context, v *records.Volume) (*Keeper, error) {
	if err := h.checkOwnKernel(); err != nil {
		return nil, err
	}
	m, err := h.DB.Mirror(ctx, v.ID)
	if err != nil {
		return nil, err
	}
	k := &Keeper{
		host: h, log: h.Log.With("volume", v.Name), volumeID: v.ID, front: front.Front{VolumeID: v.ID},
		opened: m, turn: make(chan struct{}, 1), stop: func() {},
	}
	k.disks.byID = map[records.CopyID]*localDisk{}
	k.latest.Store(&k.opened)
	if err := h.addKeeper(k); err != nil {
		return nil, err
	}
	h.stopLingering(v.ID)
	if k.frontPath, err = k.front.Create(m.Size); err != nil && CheckKernel(ctx) == nil {
		k.frontPath, err = k.front.Create(m.Size) // CheckKernel has loaded device-mapper
	}
	if err != nil {
		h.removeKeeper(k)
		return nil, err
	}
	return k, nil
}

// OpenFront opens the device through which this node reaches the volume.
func (k *Keeper) OpenFront() (*device.Device, error) {
	dev, err := device.Open(k.frontPath)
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
	k.stepping.Go(func() { k.watchDisks(ctx) })
	k.stepping.Go(func() {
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
	defer k.host.removeKeeper(k)
	if k.hooks.Mounted != nil && k.hooks.Mounted() {
		return errors.New("the mirror stays attached, because the volume is still mounted")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.host.scaled(closeLimit))
	defer cancel()
	if err := k.endTerm(ctx); err != nil {
		return err
	}
	k.stepping.Wait()
	released := k.releaseDisks(ctx)
	return errors.Join(released, k.front.Remove(ctx))
}

// Status returns the status of this node's copy, or nil if it has none.
func (k *Keeper) Status() *elections.CopyStatus { return k.status.Load() }

// view returns the last known state of the cluster.
func (h *Host) view() *elections.View {
	if m := h.Membership.Current(); m != nil {
		return m.View()
	}
	return &elections.View{}
}

// record returns the latest record of the mirror that this keeper has seen.
func (k *Keeper) record() records.Mirror {
	last := k.latest.Load()
	if seen := k.host.view().Mirrors[k.volumeID]; seen.Revision > last.Revision {
		k.latest.CompareAndSwap(last, &seen)
		return seen
	}
	return *last
}

// step does the pending work, and returns the pause before the next step.
func (k *Keeper) step(parent context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(parent, stepLimit)
	defer cancel()
	if k.termGates.Load() != nil && !k.hooks.Mounted() {
		if err := k.Demote(ctx); err != nil && !k.hooks.Mounted() {
			k.log.Warn("cannot stop the mirror's array; retrying", "error", err)
		}
	}
	select {
	case k.turn <- struct{}{}:
		defer k.endTurn()
	default:
		return stepInterval
	}
	k.interrupt.Store(&cancel)
	defer k.interrupt.Store(nil)
	m := k.record()
	waiting, err := k.prepareCopies(ctx, &m)
	progressed := false
	if k.term != nil { // a copy that cannot be converted must not hold up the others
		var termErr error
		progressed, termErr = k.stepTerm(ctx, &m)
		err = errors.Join(err, termErr)
	}
	if err == nil {
		err = k.growFront(m.Size)
	}
	if errors.Is(err, store.ErrConflict) || errors.Is(ctx.Err(), context.Canceled) {
		return stepInterval
	}
	k.report(parent, waiting, err)
	switch {
	case err != nil:
		return retryPause
	case progressed:
		return 0
	}
	return stepInterval
}

// prepareCopies does what must precede a term. waiting says what the volume lacks for that.
func (k *Keeper) prepareCopies(ctx context.Context, m *records.Mirror) (waiting string, err error) {
	if m.Copy(k.host.Node) == nil {
		return "", nil
	}
	if m.Format != records.MirrorFormatMD || m.Conversion != nil {
		if waiting, err = k.convert(ctx, m); waiting != "" || err != nil {
			return waiting, err
		}
	}
	if m.Format == records.MirrorFormatMD && len(m.Current) == 0 {
		return k.resolve(ctx, m)
	}
	return "", nil
}

// takeTurn waits until nothing else changes the mirror. It ends a step that may be waiting for the database.
func (k *Keeper) takeTurn(ctx context.Context) error {
	patience := time.NewTicker(stepInterval)
	defer patience.Stop()
	for {
		select {
		case k.turn <- struct{}{}:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("wait for another change of the mirror: %w", ctx.Err())
		case <-patience.C:
			if cancel := k.interrupt.Load(); cancel != nil {
				(*cancel)()
			}
		}
	}
}

func (k *Keeper) endTurn() { <-k.turn }

// growFront extends the front to size. The caller holds the keeper's turn.
func (k *Keeper) growFront(size int64) error {
	if k.frontSize >= size {
		return nil
	}
	if err := k.front.Grow(size); err != nil {
		return err
	}
	k.frontSize = size
	return nil
}

// FollowSize gives the front the size that the database has now.
func (k *Keeper) FollowSize(ctx context.Context) error {
	m, err := k.host.DB.Mirror(ctx, k.volumeID)
	if err != nil {
		return err
	}
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	return k.growFront(m.Size)
}
