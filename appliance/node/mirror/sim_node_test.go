package mirror

import (
	"context"
	"errors"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

// trouble is a set of faults that last until they are healed.
type trouble int

const (
	linkCut  trouble = 1 << iota
	isolated         // from the database
	paused           // the kernel too
	poweredOff
	daemonDown
)

var (
	errKilled  = errors.New("the process has ended")
	errRefused = errors.New("DRBD has refused the change")
)

// simNode is a server. It implements replicatedDevice as drbd.Resource does.
type simNode struct {
	w        *simWorld
	name     string
	troubles trouble
	kernel   simKernel
	daemon   *simDaemon // nil while lunard does not run
	main     *simTask   // the guard of the last lunard, and then the next lunard
	fences   []*simTask // the kernel's threads that wait for the helper
	speeds   [eventKinds]int

	oldPrimary     *simLink // the connection to a node that has been primary since the running promotion began
	heardOfFailure *simLink // the connection on which the peer was last reported to be without a disk
	unannounced    writeSet // stored for a primary whose disk has failed, which this node has not heard yet
}

// simDaemon is a lunard process. It drives the protocol as Keeper and package failover do.
type simDaemon struct {
	node       *simNode
	protocol   protocol
	view       records.Mirror // lags behind the database
	promotable bool           // as published
	term       int64          // which this process believes it holds
	mounted    bool
	leaving    bool // it is about to unmount
	mustUse    bool
	readStale  bool
	served     bool // a write has succeeded since the faults have ended
}

func (n *simNode) has(t trouble) bool { return n.troubles&t != 0 }

// call lets the other tasks run, and then runs a command unless the caller was killed meanwhile.
func (n *simNode) call(command func(k *simKernel) error) error {
	if !n.w.await(nil) {
		return errKilled
	}
	if !n.kernel.Configured {
		return errRefused
	}
	return command(&n.kernel)
}

// awaitHandshake waits as the kernel does before it changes a role or a disk's state.
func (n *simNode) awaitHandshake() bool {
	return n.kernel.Connection != drbd.WFReportParams ||
		n.w.await(func() bool { return n.kernel.Connection != drbd.WFReportParams })
}

func (n *simNode) State() (drbd.State, error) {
	if !n.w.await(nil) {
		return drbd.State{}, errKilled
	}
	return n.kernel.State, nil
}

func (n *simNode) ConnectTo(_ context.Context, m *records.Mirror, peer string, discardMyData bool) error {
	return n.call(func(k *simKernel) error {
		target := n.w.node(peer)
		if target == nil || discardMyData && k.isPrimary() {
			return errRefused
		}
		if k.target == &target.kernel && k.isConnected() {
			return nil
		}
		if k.Connection != drbd.StandAlone {
			k.dropLink(drbd.StandAlone)
		}
		if k.IsFrozenPrimary() {
			return drbd.ErrFrozen
		}
		if k.Suspended && !k.isPrimary() {
			k.resume()
		}
		k.reserved = k.isPrimary()
		k.target = &target.kernel
		k.secret = m.LinkNonce
		k.discard = discardMyData
		k.change(func() { k.Connection = drbd.WFConnection })
		return nil
	})
}

func (n *simNode) Disconnect(context.Context) error {
	if !n.w.await(nil) {
		return errKilled
	}
	if k := &n.kernel; k.Configured && k.Connection != drbd.StandAlone {
		k.dropLink(drbd.StandAlone)
	}
	return nil
}

func (n *simNode) Outdate(context.Context) error {
	return n.call(func(k *simKernel) error {
		switch {
		case !n.awaitHandshake():
			return errKilled
		case k.Disk == drbd.Outdated || k.Disk == drbd.Inconsistent:
			return nil
		case k.disk == nil || k.isPrimary():
			return errRefused
		}
		k.change(func() { k.Disk = drbd.Outdated })
		return nil
	})
}

func (n *simNode) Promote(context.Context) error {
	return n.call(func(*simKernel) error { return n.setPrimary(false) })
}

func (n *simNode) ForcePromote(context.Context) error {
	return n.call(func(*simKernel) error { return n.setPrimary(true) })
}

// setPrimary is drbd_set_role.
func (n *simNode) setPrimary(force bool) error {
	k := &n.kernel
	if !k.isPrimary() && !k.reserved { // drbd.Resource.preventReconnect
		if !k.isConnected() && k.Connection != drbd.StandAlone {
			k.dropLink(drbd.StandAlone)
		}
		k.reserved = k.Connection != drbd.StandAlone
	}
	answered := func() bool { // the peer has heard all that came before the request
		return k.link == nil ||
			k.isLinked() && k.isConnected() && len(k.inbox)+len(k.target.inbox) == 0 && !k.target.node.has(paused)
	}
	for range 4 {
		if !answered() && !n.w.await(answered) {
			return errKilled
		}
		forced := force && (k.Disk == drbd.Outdated || k.Disk == drbd.Inconsistent) && k.PeerDisk != drbd.UpToDate
		switch {
		case k.isPrimary():
			return nil
		case k.isConnected() && k.target.isPrimary():
			if n.oldPrimary == k.link { // rule 3
				n.w.fail("the old primary is still connected, and blocks the takeover by %s", n.name)
			}
			return errRefused
		case k.Disk != drbd.UpToDate && k.Disk != drbd.Consistent && k.PeerDisk != drbd.UpToDate && !forced:
			return errRefused
		case k.PeerDisk == drbd.UnknownDisk && !forced:
			k.outdatePeer()
			if n.w.running.killed {
				return errKilled
			}
			continue
		}
		k.discard = false
		k.change(func() {
			k.Role = drbd.Primary
			if forced || k.Disk == drbd.Consistent {
				k.Disk = drbd.UpToDate
			}
			if k.PeerDisk == drbd.UnknownDisk {
				k.PeerDisk = drbd.Outdated
			}
		})
		if k.isConnected() {
			k.target.node.oldPrimary = nil
			k.target.receive()
		}
		if k.disk != nil && (forced || k.disk.bitmap == 0 && (!k.isConnected() || k.PeerDisk == drbd.Diskless)) {
			k.newGeneration()
		}
		return nil
	}
	return errRefused
}

func (n *simNode) Demote(context.Context) error {
	return n.call(func(k *simKernel) error {
		if !n.awaitHandshake() {
			return errKilled
		}
		if len(k.requests) > 0 || n.daemon != nil && n.daemon.mounted {
			return errRefused
		}
		if k.isLinked() && k.target.disk != nil {
			k.target.disk.cached = 0
		}
		k.change(func() { k.Role = drbd.Secondary })
		return nil
	})
}

func (n *simNode) OpenFront() error { return n.call(func(*simKernel) error { return nil }) }

// resumeIO is drbd_adm_resume_io, after a disconnection.
func (n *simNode) resumeIO(ctx context.Context) {
	if !n.kernel.Suspended || n.Disconnect(ctx) != nil {
		return
	}
	_ = n.call(func(k *simKernel) error {
		n.w.tally["thaws"]++
		k.resume()
		return nil
	})
}

// abandon is drbd.Resource.Abandon. It reports false if the caller was killed.
func (n *simNode) abandon(ctx context.Context) bool {
	k := &n.kernel
	for k.isPrimary() && n.w.await(func() bool { return k.Suspended || len(k.requests) == 0 }) {
		n.resumeIO(ctx)
		_ = n.Demote(ctx)
		n.resumeIO(ctx)
	}
	return !n.w.running.killed
}

// askHelper passes the kernel's question to lunard.
func (n *simNode) askHelper() bool {
	d := n.daemon
	if d == nil {
		return false
	}
	task := n.w.running
	task.patient = true
	err := d.protocol.fencePeer(n.w.ctx)
	task.patient = false
	n.w.trace("%s: fencePeer: %v", n.name, err)
	return err == nil && n.w.await(nil)
}

// kill ends lunard. Its guard then demotes the node, and another lunard starts.
func (n *simNode) kill() {
	n.daemon = nil
	n.kernel.reserved = false
	n.stopTasks()
	n.main = n.w.newTask(n.run)
}

func (n *simNode) stopTasks() {
	n.main.kill()
	for _, task := range n.fences {
		task.kill()
	}
	n.fences = nil
}

func (n *simNode) run() {
	ctx := n.w.ctx
	if !n.abandon(ctx) || !n.w.await(func() bool { return !n.has(daemonDown | isolated) }) {
		return
	}
	d := &simDaemon{node: n, view: n.w.db.record}
	d.protocol = protocol{self: n.name, device: n, store: simClient{n}}
	d.protocol.attachedAnew.Store(true)
	n.daemon = d
	n.w.trace("%s: lunard starts", n.name)
	for d.work(ctx); n.w.await(nil); {
		d.work(ctx)
	}
}

// work does one of the things for which a Keeper takes its turn.
func (d *simDaemon) work(ctx context.Context) {
	n := d.node
	switch {
	case d.mustUse:
		err := d.protocol.use(ctx)
		n.w.trace("%s: use: %v", n.name, err)
		d.mustUse = false
		n.w.noteUse(n, err)
	case d.term != 0 && !d.mounted && !d.leaving:
		if k := &n.kernel; k.isConnected() && k.PeerRole == drbd.Primary && k.target.isPrimary() {
			n.oldPrimary = k.link
		}
		err := d.protocol.promote(ctx, d.term)
		n.oldPrimary = nil
		n.w.trace("%s: promote: %v", n.name, err)
		d.mounted = err == nil
		d.leaving = err != nil
		n.w.notePromotion(d, err)
	case d.leaving && (!d.mounted || !n.kernel.Suspended && len(n.kernel.requests) == 0):
		d.mounted = false
		if d.demote(ctx) {
			d.releaseTerm()
		}
	case n.kernel.isPrimary() && !d.mounted:
		d.demote(ctx)
	default:
		d.step(ctx)
	}
}

// demote is Keeper.Demote. It reports false if the caller was killed.
func (d *simDaemon) demote(ctx context.Context) bool {
	_, _ = d.protocol.observe(d.view)
	return d.node.abandon(ctx)
}

func (d *simDaemon) releaseTerm() {
	if db := &d.node.w.db; db.term == d.term && !d.node.has(isolated) {
		db.endTerm()
	}
	d.term = 0
	d.leaving = false
}

// step is Keeper.step.
func (d *simDaemon) step(ctx context.Context) {
	n := d.node
	m := d.view
	d.keepDisk(ctx, &m)
	if done, err := d.protocol.step(ctx, m); done != actionNone {
		n.w.trace("%s: %s: %v", n.name, done, err)
	}
	d.endLongFreeze(ctx)
	if f, err := d.protocol.observe(d.view); err == nil && !n.has(isolated) {
		d.promotable = f.isComplete()
	}
}

// endLongFreeze is Keeper.endLongFreeze.
func (d *simDaemon) endLongFreeze(ctx context.Context) {
	n := d.node
	if k := &n.kernel; !k.isPrimary() || !k.Suspended || k.isConnected() || !n.w.oneIn(16) {
		return
	}
	if n.Disconnect(ctx) != nil {
		return
	}
	switch err := d.protocol.fencePeer(ctx); {
	case err == nil:
		n.w.trace("%s: ends a long freeze", n.name)
		n.resumeIO(ctx)
	case isFinalRefusal(err) && d.mounted && d.term == n.w.db.term: // the guard kills lunard after the session's end
		n.w.tally["sessions ended by a freeze"]++
		n.w.db.endTerm()
	}
}

// keepDisk is Keeper.keepDisk.
func (d *simDaemon) keepDisk(ctx context.Context, m *records.Mirror) {
	n := d.node
	k := &n.kernel
	switch own := m.Copy(n.name); {
	case d.protocol.bypassed.Load():
	case k.isPrimary() || own == nil && !k.Configured:
	case own == nil || k.disk != nil && k.disk.wwid != own.WWID:
		if n.Disconnect(ctx) == nil && n.w.await(nil) {
			n.w.trace("%s: down", n.name)
			k.reset()
		}
	case k.disk == nil:
		disk := n.w.disks[slices.IndexFunc(n.w.disks, func(s *simDisk) bool { return s.wwid == own.WWID })]
		if disk.broken || n.Disconnect(ctx) != nil {
			return
		}
		d.protocol.attachedAnew.Store(true)
		if n.w.await(nil) && !disk.broken {
			k.attach(disk)
		}
	}
}
