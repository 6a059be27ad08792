package volumes

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence"
	"lunar/datapath/device"
)

// leaseMargin returns the time added to a lease for the guard to act and for clock drift.
func leaseMargin(ttl time.Duration) time.Duration { return max(250*time.Millisecond, ttl/20) }

// Fencer keeps evicted nodes from writing to one volume, and registers this node on the LUN once
// per incarnation. It is nil on a node that is in no cluster; all exported methods except
// Register accept a nil receiver.
type Fencer struct {
	attacher *Attacher
	options  fence.Options
	lun      ReservedLUN // nil: the device has no reservations
	check    *lunCheck   // records whether this node has its key

	allowUnfenced atomic.Bool                  // as in the volume's record
	alone         atomic.Bool                  // it has no method, so no other node gets the volume
	method        atomic.Pointer[fence.Method] // of fencer; a registration that hangs holds mu

	mu        sync.Mutex // guards what follows
	fencer    *fence.Fencer
	switched  chan struct{} // is closed and replaced by switchTo
	lastSweep time.Time     // when SweepKeys last swept
	ejecting  bool          // close removes the reservation and all keys from the LUN
}

// ReservedLUN gives access to a device's persistent reservations. Its user must close it.
type ReservedLUN interface {
	fence.LUN
	Close() error
}

// CheckFenceable refuses a device whose nodes could not be fenced, before anything is written to
// it.
func (attacher *Attacher) CheckFenceable(ctx context.Context, r api.AddVolume, path string) error {
	m := attacher.deps.Membership.Current()
	if !m.Shared || len(m.Others()) == 0 {
		return nil
	}
	record := records.Volume{Name: attacher.deps.Volumes.NameOrDefault(r.Name), AllowUnfenced: r.AllowUnfenced}
	_, err := attacher.tryFencer(ctx, record, path)
	if errors.Is(err, fence.ErrUnfenced) {
		return api.Errorf(api.Refused, "%v", err).WithHint("--allow-unfenced accepts fencing by lease only")
	}
	return err
}

// FenceAgents returns the configuration of this node's fence agents.
func (attacher *Attacher) FenceAgents() fence.AgentOptions { return attacher.deps.FenceAgent }

// tryFencer chooses a method, and registers nothing.
func (attacher *Attacher) tryFencer(ctx context.Context, r records.Volume, path string) (fence.Method, error) {
	f, err := attacher.newFencer(r, path)
	if err != nil {
		return "", err
	}
	f.options.Self.Incarnation = uint32(attacher.deps.Membership.Incarnation())
	chosen, err := fence.Open(ctx, f.options)
	if err != nil {
		return "", errors.Join(err, f.close(ctx))
	}
	return chosen.Method(), f.close(ctx)
}

// openFencer registers this node on a volume before its first I/O there. It returns nil on a
// standalone node. It accepts a device without fencing while the cluster has no other node.
func (attacher *Attacher) openFencer(ctx context.Context, r records.Volume, path string, check *lunCheck) (*Fencer, error) {
	m := attacher.deps.Membership.Current()
	if !m.Shared {
		return nil, nil
	}
	f, err := attacher.newFencer(r, path)
	if err != nil {
		return nil, err
	}
	f.check = check
	if _, err = f.Register(ctx); errors.Is(err, fence.ErrNotKept) {
		attacher.deps.Log.Error("treating the LUN as not supporting persistent reservations",
			"volume", r.Name, "error", err)
		f.options.LUN = nil
		if _, err = f.Register(ctx); err != nil {
			err = fmt.Errorf("%w: %w", fence.ErrNotKept, err)
		}
	}
	switch {
	case err == nil:
		return f, nil
	case errors.Is(err, fence.ErrUnfenced) && len(m.Others()) == 0:
		attacher.deps.Log.Warn("the volume cannot be fenced, so only this node can use it",
			"volume", r.Name, "reason", err)
		f.alone.Store(true)
		return f, nil
	case errors.Is(err, fence.ErrUnfenced):
		err = fmt.Errorf("%w: `lunarctl volume set %s --allow-unfenced on`", err, r.Name)
	}
	return nil, errors.Join(err, f.close(ctx))
}

func (attacher *Attacher) newFencer(r records.Volume, path string) (*Fencer, error) {
	m := attacher.deps.Membership.Current()
	f := &Fencer{attacher: attacher, switched: make(chan struct{}), options: fence.Options{
		Volume: r.Name, Device: path, Cluster: attacher.deps.DB.InCluster(), Self: fence.Node{Name: attacher.deps.Node, Number: attacher.deps.DB.Number()},
		Admission: attacher.deps.Membership, Log: attacher.deps.Log, AllowUnfenced: r.AllowUnfenced,
		Agent:   attacher.deps.FenceAgent,
		HasLeft: attacher.deps.Membership.HasLeft, Owner: attacher.deps.DB.OwnerID(),
		Lease: fence.LeaseOptions{
			TTL: m.TTL, InFlight: attacher.deps.InFlight, Margin: leaseMargin(m.TTL),
			Ask:  attacher.deps.Membership.FenceByGuard,
			Late: func() device.LateWrites { return device.LateWritesOf(path) },
		},
	}}
	if r.Mirrored() {
		f.options.Method = fence.Mirror
		return f, nil
	}
	lun, err := attacher.deps.OpenReservations(path)
	if err != nil { // no fallback to a weaker method: reservations may work once a path is back
		return nil, err
	}
	f.lun, f.options.LUN = lun, lun
	f.allowUnfenced.Store(r.AllowUnfenced)
	return f, nil
}

// Register returns the fencer of this node's current incarnation, which it registers on the LUN
// first if necessary.
func (f *Fencer) Register(ctx context.Context) (*fence.Fencer, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	incarnation := uint32(f.attacher.deps.Membership.Incarnation())
	if f.fencer != nil && f.options.Self.Incarnation == incarnation {
		f.check.noKey.Store(false)
		return f.fencer, nil
	}
	o := f.options
	o.Self.Incarnation, o.AllowUnfenced = incarnation, f.allowUnfenced.Load()
	f.rescan() // so that every current path gets the new key
	next, err := fence.Open(ctx, o)
	if err == nil {
		err = next.Admit(ctx)
	}
	if err != nil {
		return nil, err
	}
	f.fencer, f.options.Self.Incarnation = next, incarnation
	f.method.Store(new(next.Method()))
	f.check.noKey.Store(false)
	return next, nil
}

// Fence keeps another node from writing to the volume, and returns the proof.
func (f *Fencer) Fence(ctx context.Context, v fence.Victim) (fence.Proof, error) {
	if f.Alone() {
		return fence.Proof{}, errors.New("this node has no fencing method for the volume: configure a fence agent " +
			"and restart the node, or run `lunarctl volume set VOLUME --allow-unfenced on`")
	}
	for {
		if proof, err := f.fenceUntilSwitch(ctx, v); !errors.Is(err, errSwitched) {
			return proof, err
		}
	}
}

// Renew registers this node's current incarnation. If the LUN does not answer, its path counts as
// lost and I/O is redirected to the coordinator until a later Register succeeds.
func (f *Fencer) Renew(ctx context.Context) error {
	if f.Alone() {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, PathLimit)
	defer cancel()
	_, err := f.Register(limited)
	// A cancelled renewal says nothing about the path.
	if err == nil || ctx.Err() != nil || errors.Is(err, fence.ErrFenced) || errors.Is(err, fence.ErrNotAdmitted) {
		return err
	}
	f.attacher.deps.Log.Error("this node has no reservation key on a LUN", "volume", f.options.Volume, "error", err)
	f.check.noKey.Store(true)
	return nil
}

// Describe explains the fencing method to the user.
func (f *Fencer) Describe() string {
	if f == nil {
		return "not needed: this node is the only one"
	}
	if f.alone.Load() {
		return "none: the LUN has no reservations, so no other node can use it; " + UnfencedAdvice(f.options.Volume)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fencer == nil {
		return "none yet"
	}
	return f.fencer.Describe()
}

// close gives up this node's right to write, and closes the LUN.
func (f *Fencer) close(ctx context.Context) (err error) {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fencer != nil {
		err = f.leave(ctx)
	}
	if f.lun != nil {
		err = errors.Join(err, f.lun.Close())
	}
	return err
}

// Method returns the name of the fencing method, or "" if no other node has the volume or this one
// has not registered yet.
func (f *Fencer) Method() string {
	if f == nil {
		return ""
	}
	if method := f.method.Load(); method != nil {
		return string(*method)
	}
	return ""
}

// MaxStall returns how long a takeover may wait for a node's late writes.
func (f *Fencer) MaxStall() time.Duration {
	if f == nil {
		return 0
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fencer == nil {
		return 0
	}
	return f.fencer.MaxTakeoverWait()
}
