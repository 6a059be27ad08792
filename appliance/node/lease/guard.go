package lease

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"strconv"
	"time"

	"lunar/appliance/node/fence"
	"lunar/appliance/node/fence/guard"
	"lunar/datapath/device"
	"lunar/internal/clock"
)

// credentialInterval is how often the guard's credentials are compared with the cluster's.
const credentialInterval = 5 * time.Second

// IdlePoll is the interval of polls that wait for I/O or a mount to end.
const IdlePoll = 5 * time.Millisecond

// guardLinger is how long a guard keeps answering after its daemon has exited, beyond the wait of a
// takeover by lease: the other nodes may have to elect a database leader first. The guard of a
// restarted daemon replaces it at once.
const guardLinger = 15 * time.Second

// maxLateWrite caps the time that a device's late writes add to the guard's linger. NVMe over
// Fabrics needs 13.5 minutes by default.
const maxLateWrite = 15 * time.Minute

// lateWriteLimit returns the longest that other nodes may wait for this node's late writes, over
// all allowed devices.
func (mgr *Manager) lateWriteLimit() time.Duration {
	longest := mgr.deps.InFlight
	for _, path := range mgr.deps.Storage.Allowed(device.Paths()) {
		longest = max(longest, min(device.LateWritesOf(path).Limit, maxLateWrite))
	}
	return longest
}

// startGuard starts a guard process. If it replaces one that has exited, it inherits the
// incarnation and the deadline, but no legs, devices or mounts.
func (m *Membership) startGuard(ctx context.Context) error {
	options := m.mgr.deps.GuardOptions
	options.Linger = m.TTL + m.mgr.lateWriteLimit() + guardLinger
	g, err := guard.Start(ctx, options)
	if err != nil {
		return err
	}
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	if m.unguarded.Load() {
		return g.Close()
	}
	if old := m.guard.Swap(g); old != nil {
		m.inheritDeadline(g, old.Deadline())
		_ = old.Close() // superviseGuard has logged its exit
	}
	return nil
}

// inheritDeadline passes the incarnation and the deadline to a new guard. The previous guard's
// deadline applies even if the session is lost by now, because mounts may remain.
func (m *Membership) inheritDeadline(g *guard.Guard, previous time.Duration) {
	if m.guardedIncarnation != 0 {
		g.SetIncarnation(m.guardedIncarnation)
	}
	at := previous
	if !m.draining {
		at = max(at, time.Duration(m.Session.Deadline()))
	}
	if at != 0 {
		if err := g.Renew(at); err != nil {
			m.mgr.deps.Log.Error("cannot send the session deadline to the new guard process", "error", err)
		}
	}
}

// truncateIncarnation cuts an incarnation to the 32 bits that fence.Node carries.
func truncateIncarnation(incarnation uint64) uint64 { return uint64(uint32(incarnation)) }

// guardRetry is the pause after a failure to start a guard or to register the devices with it.
const guardRetry = time.Second

// superviseGuard replaces a guard that exits unexpectedly, until ctx ends. While there is no guard,
// new mounts fail, because they cannot be handed to it. Existing mounts keep working, because the
// daemon enforces the deadline too.
func (m *Membership) superviseGuard(ctx context.Context) {
	for {
		g := m.guard.Load()
		select {
		case <-g.Done():
		case <-ctx.Done():
			return
		}
		if ctx.Err() != nil || m.guardReleased() {
			return
		}
		m.mgr.deps.Log.Error("the guard process has exited; restarting it", "pid", g.PID())
		for err := m.startGuard(ctx); err != nil; err = m.startGuard(ctx) {
			m.mgr.deps.Log.Error("cannot start the guard process: handing over the volumes that this node coordinates",
				"error", err)
			m.mgr.failover.HandOverAll(ctx, "its guard process cannot be started")
			if clock.Sleep(ctx, guardRetry) != nil {
				return
			}
		}
		if !m.registerWithGuard(ctx) {
			continue
		}
		m.servingGuard.Store(m.guard.Load())
		select {
		case m.guardReplaced <- struct{}{}:
		default:
		}
		m.mgr.deps.Log.Info("a new guard process is monitoring this node", "pid", m.guard.Load().PID())
	}
}

// registerWithGuard hands all legs, devices and mounts to a new guard. It fails if that exits too, or ctx ends.
func (m *Membership) registerWithGuard(ctx context.Context) bool {
	g := m.guard.Load()
	for {
		err := m.mgr.legs.handTo(g)
		if err == nil {
			err = m.mgr.failover.RegisterWithGuard()
		}
		if err == nil {
			return true
		}
		m.mgr.deps.Log.Error("cannot register all devices with the new guard process; it cannot answer other nodes yet",
			"error", err)
		if clock.Sleep(ctx, guardRetry) != nil {
			return false
		}
		select {
		case <-g.Done():
			return false
		default:
		}
	}
}

func (m *Membership) guardReleased() bool {
	m.guardMu.Lock() // wait for a releaseGuard in progress
	defer m.guardMu.Unlock()
	return m.unguarded.Load()
}

// sendCredentials gives the guard the current TLS credentials for answering other nodes, if they
// differ from the previous ones. It returns those that the guard has afterwards.
func (m *Membership) sendCredentials(g *guard.Guard, previous guard.Credentials) (guard.Credentials, error) {
	c, err := m.mgr.deps.DB.Credentials()
	if err != nil {
		return previous, err
	}
	current := guard.Credentials{
		Address:     net.JoinHostPort(m.mgr.deps.DB.Address(), strconv.Itoa(guard.Port)),
		Certificate: c.Certificate, Key: c.Key, CA: c.CA, Revoked: c.Revoked,
	}
	if reflect.DeepEqual(previous, current) {
		return previous, nil
	}
	if err := g.Serve(current); err != nil {
		return previous, err
	}
	return current, nil
}

// refreshCredentials passes renewed and revoked certificates to the guard until ctx ends. A failure
// only makes takeovers from this node slower.
func (m *Membership) refreshCredentials(ctx context.Context) {
	tick := time.NewTicker(credentialInterval)
	defer tick.Stop()
	var sent guard.Credentials
	var g *guard.Guard
	for !m.unguarded.Load() {
		if current := m.servingGuard.Load(); current != g { // a new guard has no credentials
			g, sent = current, guard.Credentials{}
		}
		var err error
		if sent, err = m.sendCredentials(g, sent); err != nil && !m.unguarded.Load() {
			m.mgr.deps.Log.Error("cannot send credentials to the guard process; it may not answer other nodes",
				"error", err)
		}
		select {
		case <-tick.C:
		case <-m.guardReplaced:
		case <-ctx.Done():
			return
		}
	}
}

// disarm cancels the guard's deadline once this node cannot write any more: its I/O is suspended
// and its volumes are unmounted. It retries until then, or until the session is renewed.
// stop is the number of the stop that has drained the I/O.
func (m *Membership) disarm(ctx context.Context, stop uint64) {
	for ctx.Err() == nil && !m.unguarded.Load() && m.deadline.expiredSince(stop) {
		if m.tryDisarm(stop) {
			m.mgr.deps.Log.Info("the guard is disarmed: all I/O on this node is suspended, and nothing is mounted")
			return
		}
		_ = clock.Sleep(ctx, IdlePoll)
	}
}

// awaitDisarmed returns when no other node can make the guard kill the daemon, or when ctx ends.
func (m *Membership) awaitDisarmed(ctx context.Context) {
	for {
		g := m.guard.Load()
		if g == nil || m.unguarded.Load() || g.Deadline() == 0 || clock.Sleep(ctx, IdlePoll) != nil {
			return
		}
	}
}

// tryDisarm fails while a mount remains or the guard is down. If the remaining mounts cannot write, it begins the
// guard's grace period. No mount begins meanwhile: see Guarded.
func (m *Membership) tryDisarm(stop uint64) (done bool) {
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	if m.unguarded.Load() || !m.deadline.expiredSince(stop) || m.mgr.failover.MountsMayWrite() {
		return false
	}
	g := m.guard.Load()
	if m.mgr.failover.MountedByAnother(0) == nil {
		return g.Disarm() == nil
	}
	if g != m.servingGuard.Load() { // a new guard does not know yet which queues to fail
		return false
	}
	if began, err := g.BeginGrace(); err != nil {
		m.mgr.deps.Log.Error("cannot start the guard's grace period", "error", err)
	} else if began {
		m.mgr.deps.Log.Info("all file systems are shut down: the guard waits for their unmounts", "limit", guard.UnmountGrace)
	}
	return false
}

// Guarded reports whether the guard enforces the deadline of the current session. Call it after claiming a mount or
// publishing an attachment: if it returns true, the deadline is not relaxed until these cannot write.
func (m *Membership) Guarded() bool {
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	return !m.draining && m.deadline.current().willStop()
}

// GuardDevice registers a device with the guard. Call it before the first I/O to the device.
func (mgr *Manager) GuardDevice(volumeID string, dev *device.Device) error {
	g := mgr.Guard()
	if g == nil {
		return nil
	}
	return errors.Join(dev.OnOpen(g.Mark), g.Watch(volumeID, dev.Path, dev.Fd()))
}

// UnguardDevice unregisters a volume's device before it is closed. A failure is only logged,
// because a stale entry costs the guard no more than a needless check.
func (mgr *Manager) UnguardDevice(volumeID string) {
	if g := mgr.Guard(); g != nil {
		if err := g.Forget(volumeID); err != nil {
			mgr.deps.Log.Warn("cannot unregister a device from the guard process", "volume", volumeID, "error", err)
		}
	}
}

// FenceByGuard asks the victim's guard to stop that incarnation, and returns the guard's proof.
func (mgr *Manager) FenceByGuard(ctx context.Context, victim fence.Node) (proof string, err error) {
	address, ok := mgr.AddressOf(victim.Name)
	if !ok {
		return "", fmt.Errorf("node %s is not a cluster member", victim.Name)
	}
	tls, err := mgr.deps.DB.ClientTLS(victim.Name)
	if err != nil {
		return "", err
	}
	return guard.Ask(ctx, net.JoinHostPort(address, strconv.Itoa(guard.Port)), tls,
		uint64(victim.Incarnation), "node "+mgr.deps.Node+" fences it")
}

// Guard returns the guard process, or nil on a standalone node and after the guard's release.
func (mgr *Manager) Guard() *guard.Guard {
	if m := mgr.Current(); m != nil && !m.unguarded.Load() {
		return m.guard.Load()
	}
	return nil
}

// renewGuard extends the guard's deadline to at. It does nothing if at is 0, or during a drain.
// The caller holds guardMu.
func (m *Membership) renewGuard(at int64) error {
	g := m.guard.Load()
	if at == 0 || g == nil || m.unguarded.Load() || m.draining {
		return nil
	}
	return g.Renew(time.Duration(at))
}

// releaseGuard ends the guard process. The guard refuses while it has mounts or legs.
func (m *Membership) releaseGuard() error {
	m.guardMu.Lock()
	defer m.guardMu.Unlock()
	g := m.guard.Load()
	if g == nil || m.unguarded.Load() {
		return nil
	}
	err := g.Close()
	select {
	case <-g.Done(): // it may also have exited earlier
		m.unguarded.Store(true)
	default:
	}
	return err
}
