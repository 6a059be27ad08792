package protocol

import (
	"fmt"
	"slices"

	"lunar/datapath/layout"
)

// cacheKey names a block by its offset in the image of a scope, or else by its address on the device.
type cacheKey struct {
	private *cacheScope
	block   int64
}

type cacheEntry struct {
	owner *cacheScope
	image int // that has filled it
	value int
}

// cacheStore models a readcache.Store that admits every miss and evicts nothing.
type cacheStore map[cacheKey]*cacheEntry

func (st cacheStore) find(k cacheKey) *cacheEntry {
	if e := st[k]; e != nil && !e.owner.closed {
		return e
	}
	return nil
}

// cacheScope models a readcache.Scope. A nil one caches nothing.
type cacheScope struct {
	node           *cacheNode
	closed         bool
	begun, running [cacheRegions]int // changes
}

func regionOf(b int64) int64 { return at(b).Off / Region }

func (sc *cacheScope) beginChange(r layout.Range) {
	if sc == nil {
		return
	}
	for b := range blocksIn(r) {
		sc.begun[regionOf(b)]++
		sc.running[regionOf(b)]++
		if !sc.node.s.removesAfterChange {
			sc.remove(cacheKey{sc, b})
		}
	}
}

func (sc *cacheScope) endChange(r layout.Range) {
	if sc == nil {
		return
	}
	for b := range blocksIn(r) {
		sc.running[regionOf(b)]--
		if sc.node.s.removesAfterChange {
			sc.remove(cacheKey{sc, b})
		}
	}
}

func (sc *cacheScope) remove(k cacheKey) {
	if e := sc.node.store[k]; e != nil && e.owner == sc {
		delete(sc.node.store, k)
	}
}

func (sc *cacheScope) close() {
	if sc != nil {
		sc.closed = true
	}
}

// ticket returns a function that reports whether a read of the block, which begins now, may still fill the cache.
func (sc *cacheScope) ticket(b int64) (isValid func() bool) {
	region := regionOf(b)
	begun, issued := sc.begun[region], sc.running[region] == 0 || sc.node.s.ticketDuringChange
	return func() bool { return issued && !sc.closed && sc.begun[region] == begun }
}

// cacheNode is one process of a node, with its volume.Volume and its read cache.
type cacheNode struct {
	s        *cacheSim
	id       NodeID
	stopped  bool
	isolated bool // from the other nodes; hosts still reach it
	fenced   bool // from the disk
	hasLease bool
	exited   bool

	follows  *cacheCoordinator
	claimed  bool // it has called that coordinator
	requests int  // of hosts, in progress
	images   [cacheImages]*cacheHolder
	store    cacheStore
}

func (s *cacheSim) newNode() *cacheNode {
	s.processes++
	n := &cacheNode{s: s, id: NodeID(fmt.Sprint("n", s.processes)), hasLease: true, store: cacheStore{}}
	for i, f := range s.files {
		n.images[i] = &cacheHolder{s: s, node: n, file: f}
	}
	return n
}

func (n *cacheNode) mayBeExpelled() bool { return !n.hasLease || n.fenced && n.s.expelsAtProof }

func (n *cacheNode) reaches(c *cacheCoordinator) bool {
	return n == c.node || n.hasLease && !n.isolated && !c.node.isolated && !c.node.stopped
}

func (n *cacheNode) spawn(name string, body func(*cacheTask)) {
	n.s.spawn(n, name, func() bool { return n.exited }, body)
}

// act follows a new coordinator, or takes a request of a host.
func (n *cacheNode) act() {
	s := n.s
	if n.stopped {
		return
	}
	if c := s.coordinator; n.follows != c && n.reaches(c) && s.oneIn(5) {
		n.follow(c)
	}
	h, b := n.images[s.rng.IntN(cacheImages)], s.rng.Int64N(cacheBlocks)
	switch {
	case h.view == nil:
	case n.claimed && s.oneIn(150):
		h.reopen()
	case !s.oneIn(s.changeOdds):
		h.read(b)
	case n.requests < simQueue:
		n.serve("write", func(t *cacheTask) { h.write(t, b) })
	}
}

func (n *cacheNode) serve(name string, body func(*cacheTask)) {
	n.requests++
	n.spawn(name, func(t *cacheTask) {
		body(t)
		n.requests--
	})
}

// follow is Volume.Follow. I/O continues under the older layouts meanwhile.
func (n *cacheNode) follow(c *cacheCoordinator) {
	n.follows = c
	n.claimed = false
	for _, h := range n.images {
		if !n.s.keepsInNewTerm {
			h.loseDelegations(Everywhere)
		}
	}
	n.s.spawn(n, "follow", func() bool { return n.exited || n.follows != c }, func(t *cacheTask) {
		t.await(func() bool { return c.admits(n) })
		delete(c.unclaimed, n)
		n.claimed = true
		for _, h := range n.images {
			h.attach(t, c)
			t.await(func() bool { return h.isDrained(Everywhere) })
		}
		t.await(func() bool { return c.admits(n) })
		must(c.term.Acknowledge(n.id, c.term.Epoch()))
	})
}

// call runs body at the coordinator, and reports whether its answer has arrived.
func (n *cacheNode) call(t *cacheTask, c *cacheCoordinator, body func(*cacheTask)) (answered bool) {
	t.await(func() bool { return c.admits(n) || n.follows != c })
	if n.follows != c {
		return false
	}
	c.spawn(t.name+" at the coordinator", func(t *cacheTask) {
		body(t)
		answered = true
	})
	t.await(func() bool { return answered || !c.isAlive() })
	return answered
}

// cacheHolder is a volume.Image.
type cacheHolder struct {
	s          *cacheSim
	node       *cacheNode
	file       *cacheFile
	attachment *cacheAttachment // nil, like view, while the image is closed
	view       *View
	closing    bool
	inFlight   [cacheBlocks]int // direct I/O

	held       HeldDelegations
	scope      *cacheScope // owns the entries that its delegations have filled
	requesting bool
	promised   [cacheBlocks]int // the content of each block when it was delegated; only checks read it
}

func (h *cacheHolder) attach(t *cacheTask, c *cacheCoordinator) {
	im := c.images[h.file.index]
	t.await(func() bool { return h.node.follows != c || !h.closing && c.admits(h.node) && !im.table.Changing() })
	if h.node.follows != c || h.attachment != nil && h.attachment.image == im {
		return
	}
	var first Grant
	h.attachment, first = im.join(h)
	h.view = must(NewView(first))
	if !h.s.keepsWhenClosed {
		h.loseDelegations(Everywhere)
	}
}

// reopen closes the image and opens it again.
func (h *cacheHolder) reopen() {
	n, a := h.node, h.attachment
	h.attachment, h.view = nil, nil
	h.closing = true
	if !h.s.keepsWhenClosed {
		h.loseDelegations(Everywhere)
	}
	n.spawn("reopen", func(t *cacheTask) {
		t.await(func() bool { return h.isDrained(Everywhere) })
		n.call(t, a.image.c, func(*cacheTask) { a.image.leave(a) })
		h.closing = false
		if n.claimed {
			h.attach(t, n.follows)
		}
	})
}

func (h *cacheHolder) isDrained(r layout.Range) bool {
	for b := range blocksIn(r) {
		if h.inFlight[b] > 0 {
			return false
		}
	}
	return true
}

// isCurrent reports whether the holder heeds the messages of an attachment.
func (h *cacheHolder) isCurrent(a *cacheAttachment) bool {
	return h.attachment == a && h.node.follows == a.image.c
}

// recalled returns when the holder answers the recall.
func (h *cacheHolder) recalled(t *cacheTask, a *cacheAttachment, r Recall) {
	if h.isCurrent(a) {
		h.loseDelegations(r.Range)
		h.view = must(h.view.Recalled(r))
	}
	t.await(func() bool { return h.isDrained(r.Range) })
}

func (h *cacheHolder) granted(a *cacheAttachment, g Grant) {
	if !h.isCurrent(a) {
		return
	}
	h.view = must(h.view.Granted(g))
	if h.s.cachesAnyShared && !a.isLocal() && !h.view.Waits(g.Range) {
		isOther := func(e layout.Extent) bool { return e.State != layout.Shared }
		shared := slices.DeleteFunc(slices.Clone(g.Extents), isOther)
		h.accept(h.held.Request(), Delegation{Extents: shared}, h.contents())
	}
}

func (h *cacheHolder) contents() (values [cacheBlocks]int) {
	for b := range blocksIn(wholeImage) {
		values[b] = h.s.content(h.file, b)
	}
	return values
}

// delegatedAddress returns the address of a block of which the holder has a delegation, or else noAddress.
func (h *cacheHolder) delegatedAddress(b int64) int64 {
	if l := h.held.Extents(); l != nil {
		if e, _ := l.At(at(b).Off); e.State == layout.Shared {
			return addressIn(e, b)
		}
	}
	return noAddress
}

// loseDelegations is Image.loseDelegationsLocked.
func (h *cacheHolder) loseDelegations(r layout.Range) {
	var filled []cacheKey
	for b := range blocksIn(Regions(r)) {
		if address := h.delegatedAddress(b); address != noAddress {
			filled = append(filled, cacheKey{block: address})
		}
	}
	h.held.Lose(r)
	if h.s.acceptsOvertaken && r != Everywhere {
		h.held.lost = slices.DeleteFunc(h.held.lost, func(lost layout.Range) bool { return lost == r })
	}
	switch {
	case len(filled) == 0:
	case h.s.trustsAddress:
		h.scope.beginChange(Regions(r))
		h.scope.endChange(Regions(r))
	case h.held.Extents() == nil:
		h.scope.close()
		h.scope = nil
	default:
		h.scope.beginChange(Regions(r))
		for _, k := range filled {
			h.scope.remove(k)
		}
		h.scope.endChange(Regions(r))
	}
}

// requestDelegationsIfDue asks for the block's region, or for the whole image.
func (h *cacheHolder) requestDelegationsIfDue(b int64) {
	e, _ := h.view.Layout.At(at(b).Off)
	a, window := h.attachment, wholeImage
	if h.requesting || e.State != layout.Shared && e.State != layout.Withheld || !h.isCurrent(a) || !h.s.oneIn(2) {
		return
	}
	if h.s.oneIn(2) {
		window = Regions(at(b))
	}
	h.requesting = true
	request := h.held.Request()
	h.node.spawn("delegation", func(t *cacheTask) {
		var answer Delegation
		var values [cacheBlocks]int
		answered := h.node.call(t, a.image.c, func(t *cacheTask) {
			answer = a.image.delegate(t, a, window)
			values = h.contents()
		})
		t.pause()
		if answered {
			h.accept(request, answer, values)
		}
		h.requesting = false
	})
}

func (h *cacheHolder) accept(request uint64, answer Delegation, values [cacheBlocks]int) {
	before := h.held.Extents()
	if err := h.held.Accept(request, answer); err != nil {
		panic(err)
	}
	for _, e := range answer.Extents {
		switch b := e.FileOff / simBlock; {
		case h.delegatedAddress(b) == noAddress:
			h.s.note(h.node, "overtaken answer")
		case before == nil || before.Is(at(b), isUndelegated):
			h.promised[b] = values[b]
		}
	}
	if h.held.Extents() != nil && h.scope == nil {
		h.scope = &cacheScope{node: h.node}
	}
}

// mayCache reports whether the holder looks at the cache: the image is open, and a local coordinator allows it.
func (h *cacheHolder) mayCache() bool {
	a := h.attachment
	return a != nil && (!a.isLocal() || a.image.c.mayCache())
}

// canHit reports whether the holder would return what it finds in the cache.
func (h *cacheHolder) canHit() bool { return h.node.hasLease && h.mayCache() }

// privateScope returns the scope of the blocks that an open image caches by their offsets, or nil.
func (h *cacheHolder) privateScope() *cacheScope {
	if scope := h.attachment.image.scope; h.attachment.isLocal() && scope != nil && !scope.closed {
		return scope
	}
	return nil
}

// keyOf is Image.cacheKeysOf. It returns no scope if the block cannot be cached now.
func (h *cacheHolder) keyOf(b int64) (cacheKey, *cacheScope) {
	if h.view.Waits(at(b)) || !h.mayCache() {
		return cacheKey{}, nil
	}
	if address := h.delegatedAddress(b); address != noAddress {
		return cacheKey{block: address}, h.scope
	}
	h.requestDelegationsIfDue(b)
	return cacheKey{h.privateScope(), b}, h.privateScope()
}

// read is Image.ReadCached.
func (h *cacheHolder) read(b int64) {
	s, n := h.s, h.node
	key, scope := h.keyOf(b)
	if e := n.store.find(key); scope != nil && e != nil {
		if n.hasLease || s.noLeaseCheck {
			h.hit(b, key, e)
			return
		}
		s.note(n, "hit refused without a lease")
	}
	if n.requests >= simQueue {
		return
	}
	if e, _ := h.view.Layout.At(at(b).Off); scope == nil || key.private != nil && !e.State.Readable() {
		n.serve("read", func(t *cacheTask) { h.readUncached(t, b) })
		return
	}
	isValid, changes := scope.ticket(b), h.file.changes[b]
	n.serve("fill", func(t *cacheTask) {
		value, ok := h.readUncached(t, b)
		if s.lateTicket {
			isValid = scope.ticket(b)
		}
		switch {
		case !ok:
		case !isValid():
			s.note(n, "void ticket")
		case n.store.find(key) == nil:
			n.store[key] = &cacheEntry{owner: scope, image: h.file.index, value: value}
			if h.canHit() && h.file.changes[b] != changes {
				s.violate(ticketOnce, "%s stores block %d of image %d, which has changed", n.id, b, h.file.index)
			}
		}
	})
}

func (h *cacheHolder) hit(b int64, key cacheKey, e *cacheEntry) {
	s, n := h.s, h.node
	if want := s.content(h.file, b); e.value != want {
		s.violate(hitIsCurrent, "%s reads block %d of image %d as %d; it is %d", n.id, b, h.file.index, e.value, want)
	}
	switch {
	case key.private != nil:
		s.note(n, "hit of a private block")
	case h.attachment.isLocal():
		s.note(n, "hit of a local delegation")
	default:
		s.note(n, "hit of a remote delegation")
	}
	if e.image != h.file.index {
		s.note(n, "hit across images")
	}
	if n.follows.term.Epoch() > 1 {
		s.note(n, "hit after a takeover")
	}
}

// awaitAccess waits until I/O of the block can begin. It returns the attachment, and the extent if the I/O is direct.
func (h *cacheHolder) awaitAccess(t *cacheTask, b int64, write bool) (*cacheAttachment, layout.Extent, bool) {
	t.await(func() bool { return h.view != nil && !h.view.Waits(at(b)) })
	e, direct := h.view.Direct(at(b).Off, write)
	return h.attachment, e, direct
}

func (h *cacheHolder) mayWrite(b int64) bool {
	if h.view == nil || !h.attachment.reachesDisk() || h.view.Waits(at(b)) {
		return false
	}
	_, direct := h.view.Direct(at(b).Off, true)
	return direct
}

// transfer runs direct I/O, which takes effect at some time while it is in flight, or fails.
func (h *cacheHolder) transfer(t *cacheTask, a *cacheAttachment, b int64, effect func()) (ok bool) {
	h.inFlight[b]++
	t.pause()
	if ok = a.reachesDisk(); ok {
		effect()
	}
	t.pause()
	h.inFlight[b]--
	return ok
}

func (h *cacheHolder) readUncached(t *cacheTask, b int64) (value int, ok bool) {
	a, e, direct := h.awaitAccess(t, b, false)
	switch {
	case !direct:
		ok = h.node.call(t, a.image.c, func(t *cacheTask) { value = a.image.read(t, a, b) })
	case e.State.Zero():
		ok = true
	case a.isLocal():
		ok = h.transfer(t, a, b, func() { value = h.s.content(h.file, b) })
	default:
		ok = h.transfer(t, a, b, func() { value = h.s.disk[addressIn(e, b)] })
	}
	return value, ok
}

func (h *cacheHolder) write(t *cacheTask, b int64) {
	s := h.s
	a, e, direct := h.awaitAccess(t, b, true)
	switch {
	case !direct:
		h.node.call(t, a.image.c, func(t *cacheTask) { a.image.write(t, a, b) })
	case a.isLocal():
		a.image.scope.beginChange(at(b))
		h.transfer(t, a, b, func() { s.writeFile(h.file, b, s.newValue()) })
		a.image.scope.endChange(at(b))
	default:
		h.transfer(t, a, b, func() {
			s.recordChange(h.file, b)
			s.disk[addressIn(e, b)] = s.newValue()
		})
	}
}
