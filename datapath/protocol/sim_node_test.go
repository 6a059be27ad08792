package protocol

import (
	"slices"

	"lunar/datapath/layout"
)

type simKind uint8

const (
	simRead simKind = iota
	simWrite
	simUnmap
	simCount   // compare and write, plus one
	simShare   // a snapshot
	simGrow    // the image
	simCreate  // a file, by key
	simAttach  // a holder
	simRelease // what was kept for compare and write
	simGrant   // regions, to other nodes
)

// simRequest is a command of an initiator, for as long as its node tries it.
type simRequest struct {
	kind   simKind
	block  int64
	value  int // that is written, or the key of a file
	expect int
	began  int
	retry  bool
	sent   *simCoord // has it, or had it

	once     Once
	key      Key
	doubtful uint64 // epoch in which a try may have taken effect
	wrote    bool   // a compare and write has; only the checks know
	ended    bool   // its session has
}

func (r *simRequest) span() layout.Range { return at(r.block) }

// simDirect is a direct I/O in flight.
type simDirect struct {
	PendingIO
	req  *simRequest
	lane int
	dev  int64
	file *simCoord // set for local I/O through this coordinator's mount
}

// simNode is a machine with one process that has the image open.
type simNode struct {
	s           *sim
	id          NodeID
	incarnation uint64
	up          bool // the process lives
	paused      bool
	fenced      bool

	view       *View
	home       *simCoord // the coordinator that granted view
	joining    *simCoord // that it attaches to
	drained    bool      // no I/O goes by a view before that of home
	checked    viewFacts
	flights    [simLanes]PendingSet
	direct     []*simDirect
	leftoverIO []*simDirect // of a process that is gone, still with the kernel
	parked     []*simRequest
	redirected []*simRequest
	seen       int // counter, as heard last
	serial     uint64
	keys       *KeySource
}

// local reports whether the node is the coordinator of the term that it follows.
func (n *simNode) local() bool { return n.home != nil && n.home.node == n }

func (n *simNode) runs() bool    { return n.up && !n.paused }
func (n *simNode) healthy() bool { return n.runs() && !n.fenced }

// events of a node: those of its kernel happen also while its process is stopped.
func (n *simNode) events(can []event) []event {
	s := n.s
	for _, d := range n.direct {
		if n.runs() {
			can = append(can, event{2, "land", func() { n.complete(d) }})
		}
	}
	for _, d := range n.leftoverIO {
		can = append(can, event{1, "ghost", func() { n.completeLeftover(d) }})
	}
	lingers := n.up && !s.calm && s.rng.IntN(4) > 0 // a fenced process finds out late
	if (!n.up || n.fenced && !n.paused) && !lingers && (len(n.leftoverIO) == 0 || s.earlyHello) {
		can = append(can, event{2, "restart", n.restart})
	}
	if n.up && n.paused {
		can = append(can, event{1, "resume", func() { n.paused = false }})
	}
	if !n.runs() {
		return can
	}
	if n.fenced && !lingers && len(n.direct)+len(n.leftoverIO) == 0 {
		can = append(can, event{4, "new session", n.renew})
	}
	if c := s.newest(); c != n.home && c != n.joining && c.serves() {
		can = append(can, event{3, "follow", func() { n.follow(c) }})
	}
	for _, c := range s.coords {
		if l := c.links[n]; l != nil && len(l.down) > 0 {
			can = append(can, event{4, "deliver", func() { n.deliver(c, l) }})
		}
	}
	for _, r := range n.redirected {
		if r.sent == nil && n.home != nil && !n.home.executes(r) {
			can = append(can, event{4, "send", func() { n.send(r) }})
		}
		if r.sent == nil && r.kind == simCount && s.trouble {
			can = append(can, event{3, "waited too long", func() { n.waitedTooLong(r) }})
		}
	}
	if s.calm {
		return can
	}
	if len(n.direct)+len(n.parked)+len(n.redirected) < simQueue {
		can = append(can, event{3, "submit", n.submit})
	}
	if s.trouble {
		return n.faults(can)
	}
	return can
}

func (n *simNode) faults(can []event) []event {
	can = append(can, event{2, "redirect", n.toggle}, event{2 + 4*len(n.direct), "crash", n.crash},
		event{6, "pause", func() { n.paused = true }}, event{4, "initiator leaves", n.endSession})
	if n.home == nil {
		return can
	}
	if n.s.stepwise {
		can = append(can, event{8, "forget", n.forget})
	}
	if n.s.locking && n.home.serves() && !n.local() {
		can = append(can, event{6, "session runs out", n.sessionRunsOut})
	}
	return append(can, event{6, "drop", func() { n.home.drop(n) }})
}

// submit begins an I/O of an initiator.
func (n *simNode) submit() {
	s := n.s
	r := &simRequest{block: 1 + s.rng.Int64N(simBlocks-1), began: s.now}
	s.values++
	kinds := 24
	if s.steady {
		kinds = 19
	}
	if s.locking {
		kinds = 56
	}
	switch dice := s.rng.IntN(kinds); {
	case dice < 9:
		r.kind, r.block = simRead, s.rng.Int64N(simBlocks)
	case dice < 18:
		r.kind, r.value = simWrite, s.values
	case dice < 19:
		r.kind = simUnmap
	case dice < 21, dice >= 36:
		r.kind, r.block, r.expect, r.value = simCount, 0, n.seen, (n.seen/token+1)*token+s.values%token
	case dice < 22:
		r.kind = simShare
	case dice < 23:
		r.kind = simGrow
	default:
		r.kind, r.value, r.key = simCreate, s.values, n.keys.Next()
	}
	n.route(r)
}

// route does what volume.Image does with an I/O.
func (n *simNode) route(r *simRequest) {
	if n.view == nil {
		n.parked = append(n.parked, r)
		return
	}
	if r.kind <= simUnmap && at(r.block).Off >= n.view.Size {
		return // outside: refused, without effect
	}
	if r.kind > simWrite {
		n.redirected = append(n.redirected, r)
		return
	}
	if n.view.Waits(r.span()) {
		n.parked = append(n.parked, r)
		return
	}
	e, direct := n.view.Direct(at(r.block).Off, r.kind == simWrite)
	switch {
	case n.local():
		n.byFile(r, direct)
	case !direct:
		n.redirected = append(n.redirected, r)
	case e.State.Zero() && n.fenced && !n.s.noLease:
		n.parked = append(n.parked, r) // its lease is over
	case e.State.Zero():
		n.finish(r, 0)
	case n.fenced && !(n.s.readsPass && r.kind == simRead):
		n.redirected = append(n.redirected, r) // a path error
	default:
		n.begin(&simDirect{req: r, dev: (e.DevOff + at(r.block).Off - e.FileOff) / simBlock})
	}
}

// byFile begins an I/O by the file, if it may be plain and the file is there.
func (n *simNode) byFile(r *simRequest, direct bool) {
	if !direct || n.fenced || n.home.dead || n.home.ending {
		n.redirected = append(n.redirected, r)
		return
	}
	n.begin(&simDirect{req: r, file: n.home})
}

func (n *simNode) begin(d *simDirect) {
	n.s.begins(d.req)
	d.lane = n.s.rng.IntN(simLanes)
	n.flights[d.lane].Begin(&d.PendingIO, d.req.span())
	n.direct = append(n.direct, d)
}

// redirectFailed redirects an I/O that failed on the device.
func (n *simNode) redirectFailed(r *simRequest) {
	if r.ended && !n.s.redirectsLate {
		n.lose(r)
		return
	}
	n.redirected = append(n.redirected, r)
}

// complete ends a direct I/O; it takes effect at this moment.
func (n *simNode) complete(d *simDirect) {
	n.direct = slices.DeleteFunc(n.direct, func(o *simDirect) bool { return o == d })
	value := n.effect(d)
	n.flights[d.lane].End(&d.PendingIO)
	n.finish(d.req, value)
	if d.file != nil {
		d.file.endIfIdle()
	}
}

func (n *simNode) completeLeftover(d *simDirect) {
	n.leftoverIO = slices.DeleteFunc(n.leftoverIO, func(o *simDirect) bool { return o == d })
	n.effect(d)
}

func (n *simNode) effect(d *simDirect) int {
	if d.file != nil {
		if d.req.kind == simWrite {
			n.s.disk[d.file.mem.where[d.req.block]] = d.req.value
		}
		return n.s.content(d.file.mem, d.req.block)
	}
	if d.req.kind == simWrite {
		n.s.disk[d.dev] = d.req.value
	}
	return n.s.disk[d.dev]
}

// finish answers the initiator.
func (n *simNode) finish(r *simRequest, value int) {
	s := n.s
	s.log("%s: kind %d of block %d ends: %d, began %d, retry %v", n.id, r.kind, r.block, value, r.began, r.retry)
	switch r.kind {
	case simRead:
		if r.block == 0 {
			n.seen = value
		}
		s.history = append(s.history, simEvent{true, r.block, value, r.began, s.now})
	case simWrite, simUnmap:
		s.history = append(s.history, simEvent{false, r.block, r.value, r.began, s.now})
	case simCreate:
		s.created[r.value] = true
	case simCount:
		if n.seen = value; value == r.value {
			s.added++
		}
	}
}

// lose forgets what initiators wait for: it may have happened, or still happen.
func (n *simNode) lose(r *simRequest) {
	n.s.log("%s: kind %d of block %d is lost: %d, began %d", n.id, r.kind, r.block, r.value, r.began)
	switch r.kind {
	case simWrite, simUnmap:
		n.s.history = append(n.s.history, simEvent{false, r.block, r.value, r.began, never})
	case simCount:
		n.s.unsure++
	}
}

func (n *simNode) toggle() {
	if n.view != nil {
		n.view = n.view.Redirect(!n.view.Redirected)
	}
}

// forget evicts a region from the layout, and may ask for it again.
func (n *simNode) forget() {
	r := Regions(at(n.s.rng.Int64N(simBlocks)))
	n.view = n.view.Forget(r)
	if l := n.home.links[n]; l != nil && !n.local() && n.s.rng.IntN(4) > 0 {
		l.up = append(l.up, regrantMessage{r})
	}
}

// crash ends the process; what it had given to the kernel may still happen.
func (n *simNode) crash() {
	n.s.log("%s crashes, fenced %v", n.id, n.fenced)
	n.up = false
	for _, d := range n.direct {
		n.lose(d.req)
	}
	for _, r := range slices.Concat(n.parked, n.redirected) {
		n.lose(r)
	}
	for _, d := range n.direct { // what goes by the file ends with the mount
		if d.file == nil && (!n.fenced || n.s.noAbort) {
			n.leftoverIO = append(n.leftoverIO, d)
		}
	}
	n.direct, n.parked, n.redirected, n.view, n.home, n.joining = nil, nil, nil, nil, nil, nil
	n.flights = [simLanes]PendingSet{}
	for _, c := range n.s.coords {
		if c.node == n && !c.dead {
			if n.s.rng.IntN(2) == 0 {
				c.flush() // the kernel unmounts
			}
			c.shutDown()
		}
		c.drop(n)
	}
}

// restart brings another process, which registers again.
func (n *simNode) restart() {
	if n.up {
		n.crash()
	}
	n.up, n.paused, n.fenced = true, false, false
	n.serial, n.keys = 0, NewKeySource()
	n.incarnation++
}

// follow attaches under another term; direct I/O goes on meanwhile.
func (n *simNode) follow(c *simCoord) {
	n.joining = c
	n.s.log("%s follows term %d", n.id, c.term.Epoch())
	if c.links[n] == nil {
		c.links[n] = &simLink{}
	}
	c.links[n].up = append(c.links[n].up, attachMessage{n.incarnation})
}

func (n *simNode) send(r *simRequest) {
	switch {
	case r.kind != simCount:
	case r.doubtful != 0 && r.doubtful != n.home.term.Epoch() && !n.s.retryNextTerm:
		n.unknown(r)
		return
	case r.once.Serial == 0:
		n.name(r)
	}
	r.sent = n.home
	l := n.home.links[n]
	l.up = append(l.up, requestMessage{*r, r})
}

// deliver takes the next message of a coordinator.
func (n *simNode) deliver(c *simCoord, l *simLink) {
	m := l.down[0]
	l.down = l.down[1:]
	switch m := m.(type) {
	case attachedMessage:
		if c == n.joining && m.incarnation == n.incarnation {
			n.attached(c, l, m.grant)
		}
	case Recall:
		n.recalled(l, m)
	case Grant:
		n.granted(m)
	case describeMessage:
		if n.home == c {
			next, err := n.view.Described([][]layout.Extent{m})
			if err != nil {
				n.s.fail("a description was refused: %w", err)
				return
			}
			n.view = next
		}
	case replyMessage:
		n.answered(m)
	}
}

// attached swaps the views, and acknowledges when I/O that was begun under the older one has ended.
func (n *simNode) attached(c *simCoord, l *simLink, g Grant) {
	view, err := NewView(g)
	if err != nil {
		n.s.fail("a first grant was refused: %w", err)
		return
	}
	if n.view != nil {
		view = view.Redirect(n.view.Redirected)
	}
	n.view, n.home, n.joining = view, c, nil
	n.s.log("%s is in term %d: %v", n.id, c.term.Epoch(), g.Extents)
	n.drained = false
	n.drain(Everywhere, n.s.earlyAck, func() {
		if n.home == c {
			n.drained = true
			l.up = append(l.up, acknowledgeMessage{c.term.Epoch()})
		}
	})
	for _, r := range n.redirected {
		r.unanswered()
	}
	n.unpark()
}

func (n *simNode) unpark() {
	waiting := n.parked
	n.parked = nil
	for _, r := range waiting {
		n.route(r)
	}
}

func (n *simNode) granted(g Grant) {
	if n.view == nil {
		return
	}
	if n.s.noEpoch && g.Epoch < n.view.Layout.Epoch {
		g.Epoch, g.Generation = n.view.Layout.Epoch, n.view.Layout.Generation
		l, err := n.view.Layout.Replace(g.Range, g.Extents)
		if err == nil {
			next := *n.view
			next.Layout, n.view = l, &next
		}
		return
	}
	g.KeepReadable = g.KeepReadable && n.incarnation%3 != 2 // some processes are of a release without the flag
	if next, err := n.view.Granted(g); err == nil {
		if g.KeepReadable && next.Layout.Bytes(layout.Shared) > 0 {
			n.s.tally["read access kept"]++
		}
		if g.KeepReadable && n.s.keepsWritable {
			next.Layout = n.view.Layout.With(g.Epoch, g.Generation)
		}
		n.view = next
		n.s.log("%s granted %v", n.id, g.Extents)
		n.unpark()
	} else if g.Epoch >= n.view.Layout.Epoch {
		n.s.fail("a grant in order was refused: %w", err)
	}
}

func (n *simNode) recalled(l *simLink, m Recall) {
	if n.view == nil {
		return
	}
	next, err := n.view.Recalled(m)
	if err != nil {
		return // of an older term
	}
	n.view = next
	n.s.log("%s recalled %v", n.id, m.Range)
	n.drain(m.Range, n.s.noDrain, func() { l.up = append(l.up, returnMessage{m.Number}) })
}

// drain calls done when the direct I/O in r has ended on all lanes; with skip at once.
func (n *simNode) drain(r layout.Range, skip bool, done func()) {
	left, process := simLanes, n.incarnation
	back := func() {
		if left--; left == 0 && process == n.incarnation {
			done()
		}
	}
	for lane := range simLanes {
		if skip {
			back()
			continue
		}
		n.flights[lane].Drain(r, back)
	}
}

func (n *simNode) answered(m replyMessage) {
	i := slices.Index(n.redirected, m.req)
	if i < 0 || m.req.sent != m.from {
		return // of an abandoned try
	}
	if m.unknown {
		n.unknown(m.req)
		return
	}
	if m.miscompare && m.req.wrote {
		n.s.fail("Once: a compare and write of %s has written %d, and is answered with a miscompare", n.id, m.req.value)
	}
	n.redirected = slices.Delete(n.redirected, i, i+1)
	if m.stale {
		m.req.retry, m.req.sent = true, nil
		n.redirected = append(n.redirected, m.req)
		return
	}
	n.finish(m.req, m.value)
}
