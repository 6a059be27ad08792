package mirror

import (
	"slices"

	"lunar/datapath/drbd"
)

// This file models DRBD 8.4 as Linux 6.1 has it, with protocol C, "fencing resource-and-stonith" and "on-io-error
// detach". Comments name the kernel's function for each behaviour. The model is simpler in these ways:
//
//   - A resync makes the copies equal: the bitmap and the activity log are taken to be right.
//   - The history of generations has no limit, so two copies are never unrelated.
//   - Data and acknowledgements share one ordered connection.
//   - A secondary's cache is flushed before a demotion has ended.

// writeSet has one bit for each write of a host. Each write has a block of its own.
type writeSet uint64

// generations are the UUIDs of a copy. 0 is none.
type generations struct {
	current int
	bitmap  int // the generation since which changes are tracked for the peer
	history []int
}

func (g *generations) setBitmap(id int) {
	if g.bitmap != 0 {
		g.history = append(slices.Clip(g.history), g.bitmap)
	}
	g.bitmap = id
}

// diskFlags are the flags in DRBD's metadata.
type diskFlags struct{ consistent, wasUpToDate, peerOutdated, wasPrimary bool }

type simDisk struct {
	wwid       string
	broken     bool
	failed     bool // it has not been attached since it broke
	everFailed bool
	data       writeSet
	cached     writeSet // the part of data that is not durable yet
	lost       writeSet // from the cache, since the last resync
	flags      diskFlags
	generations
}

type packetKind int

const (
	packetHello packetKind = iota
	packetState
	packetWrite
	packetWritten
	packetNotWritten
	packetResyncBegins
	packetResyncEnds
)

// packet carries a write, or the state of its sender.
type packet struct {
	kind           packetKind
	write          writeSet
	state          drbd.State
	generations    generations
	crashedPrimary bool
	discard        bool
}

// simLink is one TCP connection. Each end notices by itself that it is broken.
type simLink struct{ broken bool }

// request is a write that waits for the peer.
type request struct {
	write    writeSet
	stored   bool // on the local disk
	mirrored bool // on the peer's disk
	issuer   *simDaemon
}

// simKernel is the DRBD resource of one node.
type simKernel struct {
	drbd.State
	w    *simWorld
	node *simNode
	disk *simDisk // nil unless attached

	target   *simKernel // the configured peer
	secret   string
	link     *simLink
	inbox    []packet
	connects int
	reserved bool // lunard holds the port (rule 10)
	discard  bool // for the next handshake only
	yielding bool // discard, during that handshake

	requests       []request
	crashedPrimary bool
	generationDue  bool // NEW_CUR_UUID
	fencesDue      int
	exposed        int      // the generation that a primary without a disk insists on
	copied         bool     // the running resync has fetched all blocks
	peerLacked     writeSet // when this node's disk failed
}

func (k *simKernel) isPrimary() bool   { return k.Role == drbd.Primary }
func (k *simKernel) isConnected() bool { return k.Connection.Established() }
func (k *simKernel) isLinked() bool    { return k.link != nil && !k.link.broken }

func (k *simKernel) send(p packet) {
	if k.isLinked() {
		k.target.inbox = append(k.target.inbox, p)
	}
}

func (k *simKernel) describe(kind packetKind) packet {
	p := packet{kind: kind, state: k.State, crashedPrimary: k.crashedPrimary, discard: k.yielding}
	if k.disk != nil {
		p.generations = k.disk.generations
	}
	return p
}

// change makes a change of the state, with all its consequences (_drbd_set_state, after_state_ch).
func (k *simKernel) change(edit func()) {
	was := k.State
	edit()
	k.sanitize(was)
	if k.State == was {
		return
	}
	k.w.trace("%s: %v", k.node.name, &k.State)
	if k.Disk == drbd.UpToDate && k.PeerDisk == drbd.UpToDate {
		k.crashedPrimary = false
	}
	lostPeer := losesPeerData(was.PeerDisk, k.PeerDisk) && (k.isPrimary() || k.PeerRole == drbd.Primary)
	peerPromoted := k.PeerDisk == drbd.Diskless && k.PeerRole == drbd.Primary && was.PeerRole != drbd.Primary
	if (lostPeer || peerPromoted) && k.Disk == drbd.UpToDate && k.disk.bitmap == 0 {
		if k.Suspended {
			k.generationDue = true
		} else {
			k.w.noteGeneration(k)
			k.newGeneration()
		}
	}
	k.storeFlags()
	if k.isConnected() && (k.Role != was.Role || k.Disk != was.Disk || !was.Connection.Established()) {
		k.send(k.describe(packetState))
	}
}

// losesPeerData is lost_contact_to_peer_data.
func losesPeerData(was, is drbd.Disk) bool {
	if was == drbd.UnknownDisk {
		return is == drbd.Diskless || is == drbd.Outdated
	}
	return hasDisk(was) && was != drbd.Outdated && (!hasDisk(is) || is == drbd.Outdated)
}

func needsFence(s drbd.State) bool {
	return s.Role == drbd.Primary && !s.Connection.Established() && s.PeerDisk == drbd.UnknownDisk
}

// sanitize derives the rest of a state (sanitize_state).
func (k *simKernel) sanitize(was drbd.State) {
	if !k.isConnected() {
		k.PeerRole = drbd.UnknownRole
		if k.PeerDisk != drbd.Inconsistent && k.PeerDisk != drbd.Outdated {
			k.PeerDisk = drbd.UnknownDisk
		}
		if k.disk != nil && needsFence(k.State) && !needsFence(was) { // the policy is an option of the disk
			k.Suspended = true
		}
		return
	}
	if k.Disk == drbd.Diskless || k.PeerDisk == drbd.Diskless {
		k.Connection = drbd.Connected
	}
	for _, d := range []*drbd.Disk{&k.Disk, &k.PeerDisk} {
		if *d == drbd.Consistent || *d == drbd.Outdated {
			*d = drbd.UpToDate
		}
	}
	switch k.Connection {
	case drbd.WFBitMapS:
		if k.PeerDisk == drbd.UpToDate {
			k.PeerDisk = drbd.Consistent
		}
	case drbd.WFBitMapT:
		k.PeerDisk = drbd.UpToDate
		if k.Disk == drbd.UpToDate {
			k.Disk = drbd.Outdated
		}
	case drbd.SyncSource:
		k.PeerDisk = drbd.Inconsistent
	case drbd.SyncTarget:
		k.Disk = drbd.Inconsistent
		k.PeerDisk = drbd.UpToDate
	}
}

// storeFlags writes the metadata, which flushes the disk's cache.
func (k *simKernel) storeFlags() {
	if k.disk == nil {
		return
	}
	flags := diskFlags{
		consistent:   k.Disk != drbd.Inconsistent,
		wasUpToDate:  k.Disk == drbd.Consistent || k.Disk == drbd.UpToDate,
		peerOutdated: k.PeerDisk == drbd.Inconsistent || k.PeerDisk == drbd.Outdated,
		wasPrimary:   k.crashedPrimary || k.isPrimary() || k.PeerRole == drbd.Primary && k.PeerDisk == drbd.Diskless,
	}
	if flags != k.disk.flags || !k.isConnected() {
		k.disk.cached = 0
	}
	k.disk.flags = flags
	k.exposed = k.disk.current
}

// newGeneration is drbd_uuid_new_current.
func (k *simKernel) newGeneration() {
	k.generationDue = false
	if k.disk == nil {
		k.exposed = k.w.newID()
		return
	}
	k.disk.bitmap = k.disk.current
	k.disk.current = k.w.newID()
	k.disk.cached = 0
	k.exposed = k.disk.current
	k.send(k.describe(packetState))
}

// attach is drbd_adm_attach, without a connection.
func (k *simKernel) attach(d *simDisk) {
	if !k.Configured {
		k.State = drbd.State{Configured: true, Connection: drbd.StandAlone, Role: drbd.Secondary}
	}
	k.disk = d
	d.failed = false
	k.crashedPrimary = d.flags.wasPrimary
	k.change(func() {
		if d.flags.peerOutdated {
			k.PeerDisk = drbd.Outdated
		}
		switch {
		case !d.flags.consistent:
			k.Disk = drbd.Inconsistent
		case !d.flags.wasUpToDate:
			k.Disk = drbd.Outdated
		case k.PeerDisk == drbd.Outdated:
			k.Disk = drbd.UpToDate
		default:
			k.Disk = drbd.Consistent
		}
	})
}

// detach follows an I/O error. The metadata stays as it was.
func (k *simKernel) detach() {
	k.disk = nil
	k.change(func() { k.Disk = drbd.Diskless })
}

// breakLink loses some of the packets that are under way, and all later ones.
func (k *simKernel) breakLink() {
	if !k.isLinked() {
		return
	}
	k.link.broken = true
	for _, end := range []*simKernel{k, k.target} {
		end.inbox = end.inbox[:k.w.random.IntN(len(end.inbox)+1)]
	}
}

// dropLink ends the connection or the attempt at one (conn_disconnect).
func (k *simKernel) dropLink(next drbd.Connection) {
	k.breakLink()
	k.link = nil
	k.inbox = nil
	k.w.noteLostLink(k)
	k.change(func() { k.Connection = next })
	if !k.Suspended {
		k.completeRequests()
	}
	if needsFence(k.State) {
		k.fencesDue++
	}
	if next == drbd.WFConnection && k.reserved { // prepare_listen_socket fails
		k.dropLink(drbd.StandAlone)
	}
}

// reset is a power cut, or the removal of the resource.
func (k *simKernel) reset() {
	k.breakLink()
	k.w.noteLostLink(k)
	*k = simKernel{w: k.w, node: k.node}
}

// completeRequests gives up waiting for the peer. One disk suffices for success (drbd_req_complete).
func (k *simKernel) completeRequests() {
	for _, r := range k.requests {
		k.w.complete(r)
	}
	k.requests = nil
}

func (k *simKernel) thaw() {
	k.change(func() { k.Suspended = false })
	k.completeRequests()
}

// resume is a thaw that starts the generation that is due.
func (k *simKernel) resume() {
	if k.generationDue {
		k.newGeneration()
	}
	k.thaw()
}

// outdatePeer asks the helper (conn_try_outdate_peer), and reports whether the node may go on alone.
func (k *simKernel) outdatePeer() bool {
	if k.link != nil {
		return false
	}
	if k.Disk != drbd.Consistent && k.Disk != drbd.UpToDate { // it thaws without asking
		k.thaw()
		return false
	}
	connects := k.connects
	if !k.node.askHelper() {
		return false
	}
	if k.link == nil && k.connects == connects {
		k.change(func() { k.PeerDisk = drbd.Outdated })
		if k.Suspended { // w_after_conn_state_ch
			k.resume()
		}
	}
	return k.PeerDisk == drbd.Outdated || k.PeerDisk == drbd.Inconsistent
}

func (k *simKernel) submit(r request) {
	if k.Disk != drbd.UpToDate && k.PeerDisk != drbd.UpToDate {
		k.w.complete(r)
		return
	}
	if k.disk != nil {
		k.disk.data |= r.write
		r.stored = true
	}
	if !k.isConnected() || k.PeerDisk == drbd.Diskless {
		k.w.complete(r)
		return
	}
	k.requests = append(k.requests, r)
	k.send(packet{kind: packetWrite, write: r.write})
}

// readable returns the disk from which a primary reads, or nil.
func (k *simKernel) readable() *simDisk {
	switch {
	case k.Suspended:
		return nil
	case k.Disk == drbd.UpToDate:
		return k.disk
	case k.PeerDisk == drbd.UpToDate && k.isLinked():
		return k.target.disk
	}
	return nil
}

func (k *simKernel) canMeet() bool {
	peer := k.target
	return k.Connection == drbd.WFConnection && peer.Connection == drbd.WFConnection && peer.target == k &&
		!k.node.has(linkCut) && !peer.node.has(linkCut|paused)
}

// meet begins the handshake (conn_connect). Each end completes it on its own.
func (k *simKernel) meet() {
	if k.secret != k.target.secret { // drbd_do_auth; the other end may see only that the connection has closed
		k.w.tally["wrong secrets"]++
		k.dropLink(drbd.StandAlone)
		if k.w.oneIn(2) {
			k.target.dropLink(drbd.StandAlone)
		}
		return
	}
	ends := []*simKernel{k, k.target}
	link := &simLink{}
	for _, end := range ends {
		end.link = link
		end.Connection = drbd.WFReportParams
		end.yielding = end.discard
		end.discard = false
	}
	for _, end := range ends {
		end.send(end.describe(packetHello))
	}
}

func (k *simKernel) receive() {
	p := k.inbox[0]
	k.inbox = k.inbox[1:]
	switch p.kind {
	case packetHello:
		k.receiveHello(&p)
	case packetState:
		k.receiveState(&p)
	case packetWrite:
		if k.disk == nil {
			k.send(packet{kind: packetNotWritten, write: p.write})
			return
		}
		k.disk.cached |= p.write &^ k.disk.data
		k.disk.data |= p.write
		k.send(packet{kind: packetWritten, write: p.write})
	case packetWritten, packetNotWritten:
		if i := slices.IndexFunc(k.requests, func(r request) bool { return r.write == p.write }); i >= 0 {
			r := k.requests[i]
			k.requests = slices.Delete(k.requests, i, i+1)
			r.mirrored = p.kind == packetWritten
			k.w.complete(r)
		}
	case packetResyncBegins:
		if k.Connection == drbd.WFBitMapT { // receive_sync_uuid
			k.disk.current = p.generations.bitmap
			k.disk.bitmap = 0
			k.copied = false
			k.change(func() { k.Connection = drbd.SyncTarget })
		}
	case packetResyncEnds:
		if k.Connection == drbd.SyncTarget {
			k.disk.generations = p.generations
			k.disk.lost = 0
			k.w.tally["resyncs"]++
			k.finishResync()
		}
	}
}

// receiveHello completes the handshake (receive_protocol, receive_uuids, receive_state).
func (k *simKernel) receiveHello(p *packet) {
	next := drbd.Connected
	switch {
	case k.yielding && p.discard, k.isPrimary() && p.state.Role == drbd.Primary:
		next = drbd.StandAlone
	case p.state.Disk == drbd.Diskless:
	case k.disk != nil:
		next = k.chooseResync(p)
	case k.isPrimary() && k.exposed != p.generations.current:
		next = drbd.StandAlone
	}
	if next == drbd.StandAlone {
		k.dropLink(next)
		return
	}
	if next == drbd.Connected && k.Suspended && k.generationDue && p.state.Disk == drbd.Consistent {
		// The peer has restarted, and may have lost its cache. The frozen writes succeed, although I/O stays frozen.
		k.w.noteAbortedHandshake(k)
		k.completeRequests()
		k.newGeneration()
		k.dropLink(drbd.WFConnection)
		return
	}
	k.connects++
	k.w.noteHandshake(k, next)
	frozen := k.Suspended
	k.generationDue = false
	k.change(func() {
		k.Connection = next
		k.PeerRole = p.state.Role
		k.PeerDisk = p.state.Disk
		k.Suspended = false
	})
	if frozen {
		for _, r := range k.requests {
			k.send(packet{kind: packetWrite, write: r.write})
		}
	}
}

// chooseResync returns the state after a handshake of two disks (drbd_sync_handshake).
func (k *simKernel) chooseResync(p *packet) drbd.Connection {
	order, split := k.compareGenerations(p)
	switch own, other := k.Disk == drbd.Inconsistent, p.state.Disk == drbd.Inconsistent; {
	case own && !other:
		order = -1
	case other && !own:
		order = 1
	case split && k.yielding:
		k.w.noteDiscard(k)
		order = -1
	case split && p.discard:
		order = 1
	case split:
		k.w.splitBrain = true
		return drbd.StandAlone
	}
	if order < 0 {
		k.w.noteOlderCopy(k)
	}
	switch {
	case order == 0:
		return drbd.Connected
	case order > 0 && k.Disk != drbd.Inconsistent:
		return drbd.WFBitMapS
	case order < 0 && !k.isPrimary():
		return drbd.WFBitMapT
	}
	return drbd.StandAlone
}

// compareGenerations returns 1 if this copy is newer, and -1 if the peer's copy is (drbd_uuid_compare).
func (k *simKernel) compareGenerations(p *packet) (order int, split bool) {
	own, other := k.disk.generations, p.generations
	prefer := func(self, peer bool) int {
		switch {
		case self == peer:
			return 0
		case self:
			return 1
		}
		return -1
	}
	switch {
	case own.current == 0 || other.current == 0:
		return prefer(own.current != 0, other.current != 0), false
	case own.current != other.current:
		order = prefer(own.bitmap == other.current || slices.Contains(own.history, other.current),
			other.bitmap == own.current || slices.Contains(other.history, own.current))
		return order, order == 0
	case (own.bitmap == 0) != (other.bitmap == 0): // one has missed the end of a resync
		return prefer(own.bitmap != 0, other.bitmap != 0), false
	case !k.crashedPrimary && !p.crashedPrimary:
		return 0, false
	case k.isPrimary() || p.state.Role == drbd.Primary:
		return prefer(k.isPrimary(), p.state.Role == drbd.Primary), false
	case k.crashedPrimary && p.crashedPrimary: // the kernel's choice is arbitrary
		return prefer(k.node.name < k.target.node.name, k.node.name > k.target.node.name), false
	}
	return prefer(k.crashedPrimary, p.crashedPrimary), false
}

func (k *simKernel) receiveState(p *packet) {
	if k.disk == nil && p.generations.current != 0 {
		k.exposed = p.generations.current
	}
	if p.state.Disk == drbd.Diskless && k.disk != nil {
		k.node.heardOfFailure = k.link
		k.node.unannounced = 0
	}
	if k.Connection == drbd.SyncSource && p.state.Connection == drbd.Connected && p.state.Disk == drbd.UpToDate {
		k.finishResync()
	}
	k.change(func() {
		k.PeerRole = p.state.Role
		if p.state.Disk == drbd.Diskless || k.Connection == drbd.Connected && p.state.Connection == drbd.Connected {
			k.PeerDisk = p.state.Disk
		}
	})
	if k.Connection == drbd.WFBitMapS && p.state.Connection == drbd.WFBitMapT { // the bitmaps have been exchanged
		k.disk.setBitmap(k.w.newID())
		k.change(func() { k.Connection = drbd.SyncSource })
		k.send(k.describe(packetResyncBegins))
	}
}

func (k *simKernel) canCopy() bool {
	return k.Connection == drbd.SyncTarget && !k.copied && k.isLinked() && k.target.Connection == drbd.SyncSource &&
		!k.target.node.has(paused)
}

// copyBlocks lets the target of a resync fetch some blocks, or the rest.
func (k *simKernel) copyBlocks() {
	blocks := writeSet(k.w.random.Uint64())
	if k.copied = k.w.oneIn(2); k.copied {
		blocks = ^writeSet(0)
		k.target.send(k.target.describe(packetResyncEnds))
	}
	source := k.target.disk.data
	k.w.requireWrites(k.disk.data&blocks&^source, "a resync overwrites them on", k.node)
	k.disk.data = k.disk.data&^blocks | source&blocks
}

// finishResync is drbd_resync_finished.
func (k *simKernel) finishResync() {
	k.disk.setBitmap(0)
	k.change(func() {
		k.Connection = drbd.Connected
		k.Disk = drbd.UpToDate
		k.PeerDisk = drbd.UpToDate
	})
}
