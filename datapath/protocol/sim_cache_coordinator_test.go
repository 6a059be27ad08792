package protocol

import (
	"slices"
	"time"

	"lunar/datapath/layout"
)

// cacheCoordinator is the coordinator of one term.
type cacheCoordinator struct {
	s           *cacheSim
	node        *cacheNode
	oldRelease  bool // it is of release 0.8, and knows nothing of the cache
	term        *Term
	members     []*cacheNode        // that have not been expelled
	unclaimed   map[*cacheNode]bool // members that may have delegations of an earlier term
	handingOver bool
	busy        bool // with an operation that act has started
	lastHolder  HolderID
	images      [cacheImages]*cacheImage
}

func newCacheCoordinator(n *cacheNode, epoch uint64, oldRelease bool) *cacheCoordinator {
	s := n.s
	c := &cacheCoordinator{s: s, node: n, oldRelease: oldRelease, unclaimed: map[*cacheNode]bool{}}
	var ids []NodeID
	for _, member := range s.nodes {
		if member.mayBeExpelled() {
			continue
		}
		c.members = append(c.members, member)
		ids = append(ids, member.id)
		if s.marked && !oldRelease {
			c.unclaimed[member] = true
		}
	}
	c.term = NewTerm(epoch, ids)
	for i, f := range s.files {
		im := &cacheImage{s: s, c: c, file: f, table: RangeTable{Epoch: epoch}}
		if !oldRelease {
			im.scope = &cacheScope{node: n}
		}
		im.refresh(wholeImage)
		c.images[i] = im
	}
	return c
}

func (c *cacheCoordinator) isAlive() bool { return !c.term.Ended() && !c.node.fenced }

func (c *cacheCoordinator) admits(n *cacheNode) bool {
	return c.isAlive() && n.reaches(c) && !n.mayBeExpelled()
}

func (c *cacheCoordinator) spawn(name string, body func(*cacheTask)) {
	c.s.spawn(c.node, name, func() bool { return !c.isAlive() }, body)
}

func (c *cacheCoordinator) hasAllClaims() bool { return len(c.unclaimed) == 0 }

// mayCache is laneFile.MayCache. A coordinator does not notice that it has been fenced.
func (c *cacheCoordinator) mayCache() bool {
	return !c.oldRelease && (!c.term.Ended() || c.s.cachesAfterTerm) &&
		(len(c.term.awaited) == 0 || c.s.cachesBeforeBarrier)
}

func (c *cacheCoordinator) end() {
	c.term.End()
	for _, im := range c.images {
		im.scope.close()
	}
}

// handOver ends the term. It clears the mark if the other nodes drop their delegations in time. They keep their grants.
func (c *cacheCoordinator) handOver(t *cacheTask) {
	s, awaited := c.s, 0
	if s.marked && !c.oldRelease && (c.hasAllClaims() || s.clearsBeforeClaims) {
		for _, im := range c.images {
			for _, a := range im.holders {
				if !a.hadDelegation || s.clearsWithoutRecall {
					continue
				}
				awaited++
				n := a.holder.node
				s.spawn(n, "final recall", func() bool { return n.exited || !c.isAlive() }, func(t *cacheTask) {
					t.await(func() bool { return n.reaches(c) })
					a.holder.loseDelegations(Everywhere)
					awaited--
				})
			}
		}
		if t.await(func() bool { return awaited == 0 || s.oneIn(40) }); awaited == 0 {
			s.note(c.node, "handover clears the mark")
			s.marked = false
		}
	}
	t.pause()
	c.end()
}

// act expels a node, or starts an operation other than a read or write.
func (c *cacheCoordinator) act() {
	s := c.s
	if !c.isAlive() || c.node.stopped {
		return
	}
	if i := slices.IndexFunc(c.members, (*cacheNode).mayBeExpelled); i >= 0 && s.oneIn(3) {
		c.expel(c.members[i])
	}
	if c.busy || !s.oneIn(s.changeOdds) {
		return
	}
	im, b := c.images[s.rng.IntN(cacheImages)], s.rng.Int64N(cacheBlocks)
	c.busy = true
	c.spawn("operation", func(t *cacheTask) {
		switch s.rng.IntN(10) {
		case 0, 1:
			im.unmap(t, b)
		case 2:
			im.compareAndWrite(t, b)
		case 3:
			im.releaseKeptRange(t)
		case 4, 5, 6:
			im.clone(t, c.images[(im.file.index+1+s.rng.IntN(cacheImages-1))%cacheImages], Regions(at(b)))
		default:
			im.findUnshared(t)
		}
		c.busy = false
	})
}

func (c *cacheCoordinator) expel(n *cacheNode) {
	c.s.note(n, "expel")
	c.members = without(c.members, n)
	delete(c.unclaimed, n)
	c.term.Expel(n.id)
	for _, im := range c.images {
		for _, a := range slices.Clone(im.holders) {
			if a.holder.node == n {
				im.leave(a)
			}
		}
	}
}

// cacheAttachment connects a holder with the image of one term.
type cacheAttachment struct {
	id       HolderID
	holder   *cacheHolder
	image    *cacheImage
	delivery *cacheTask // of the latest grant, which follows the earlier ones

	hadDelegation bool // as a remote holder
}

func (a *cacheAttachment) isLocal() bool { return a.holder.node == a.image.c.node }

func (a *cacheAttachment) reachesDisk() bool {
	return !a.holder.node.fenced && (!a.isLocal() || a.image.c.isAlive())
}

func (a *cacheAttachment) publish(g Grant) {
	if a.isLocal() {
		a.holder.granted(a, g)
		return
	}
	n, earlier := a.holder.node, a.delivery
	a.delivery = n.s.spawn(n, "grant", func() bool { return n.exited || !a.holder.isCurrent(a) }, func(t *cacheTask) {
		t.await(func() bool { return (earlier == nil || earlier.ended) && n.reaches(a.image.c) })
		a.holder.granted(a, g)
	})
}

// cacheImage is the coordinator's state of an image.
type cacheImage struct {
	s        *cacheSim
	c        *cacheCoordinator
	file     *cacheFile
	table    RangeTable
	layout   [cacheBlocks]layout.State // a block stays Shared after it has lost its other owners
	holders  []*cacheAttachment
	scope    *cacheScope
	granting bool
}

func (im *cacheImage) refresh(r layout.Range) {
	for b := range blocksIn(r) {
		im.layout[b] = im.s.onDisk(im.file, b).State
	}
}

func (im *cacheImage) join(h *cacheHolder) (*cacheAttachment, Grant) {
	c := im.c
	if !slices.Contains(c.members, h.node) {
		c.members = append(c.members, h.node)
	}
	c.lastHolder++
	a := &cacheAttachment{id: c.lastHolder, holder: h, image: im}
	im.holders = append(im.holders, a)
	if a.isLocal() {
		im.table.JoinLocal(a.id)
		return a, im.newGrant(wholeImage, im.grantable(wholeImage, true), 0)
	}
	im.table.Join(a.id)
	return a, im.newGrant(wholeImage, nil, 0)
}

func (im *cacheImage) leave(a *cacheAttachment) {
	im.holders = without(im.holders, a)
	im.table.Leave(a.id)
}

// newGrant returns a grant of the extents. Without any, it withholds r.
func (im *cacheImage) newGrant(r layout.Range, extents []layout.Extent, ends uint64) Grant {
	r = r.Intersect(wholeImage)
	if extents == nil {
		extents = []layout.Extent{{FileOff: r.Off, Len: r.Len, State: layout.Withheld}}
	}
	return Grant{Call: Call{Epoch: im.table.Epoch}, Generation: im.table.NextGeneration(), Size: wholeImage.Len,
		Range: r, Extents: extents, Ends: ends}
}

// grantable returns the blocks of r as a local or remote holder may have them.
func (im *cacheImage) grantable(r layout.Range, local bool) (extents []layout.Extent) {
	s := im.s
	writable := (im.c.hasAllClaims() || s.grantsBeforeClaims) && (local || !s.soleWriter)
	for b := range blocksIn(r) {
		e := s.onDisk(im.file, b)
		if e.State == layout.Written && (!writable || im.layout[b] != layout.Written) {
			e.State = layout.Shared
		}
		if local && e.State.Readable() {
			e.DevOff = e.FileOff
		}
		extents = append(extents, e)
	}
	table := im.table
	if s.unsharingGrants {
		table.delegated = nil
	}
	if local {
		return table.Grantable(extents)
	}
	return table.RestrictDelegated(extents)
}

func (im *cacheImage) grantLocal(r layout.Range, ends uint64) {
	for _, a := range im.holders {
		if a.isLocal() {
			a.publish(im.newGrant(r, im.grantable(r, true), ends))
		}
	}
}

func (im *cacheImage) publishRemote(g Grant) {
	for _, a := range im.holders {
		if !a.isLocal() {
			a.publish(g)
		}
	}
}

// grantOnDemand is remoteGrants.grantOnDemand for the region of a block that a holder has redirected.
func (im *cacheImage) grantOnDemand(a *cacheAttachment, b int64) {
	r := Regions(at(b))
	if a.isLocal() || im.granting || !im.table.NeedsGrant(r) || !im.s.oneIn(2) {
		return
	}
	im.granting = true
	im.c.spawn("grant on demand", func(t *cacheTask) {
		op := im.freeze(t, r)
		if im.table.Granted(r) || !im.table.KeepsAny(r) {
			extents := im.grantable(r, false)
			im.table.Grant(r)
			writable := slices.ContainsFunc(extents, func(e layout.Extent) bool { return e.State.Writable() })
			if writable && !im.s.keepsAfterWriteGrant {
				im.scope.close()
			}
			im.publishRemote(im.newGrant(r, extents, 0))
		}
		im.release(op)
		im.granting = false
	})
}

func (im *cacheImage) acquire(t *cacheTask, op *Op) *Op {
	im.table.Begin(op)
	t.await(func() bool { return op.admitted })
	if op.MayChangeData() {
		im.scope.beginChange(op.Range)
	}
	return op
}

func (im *cacheImage) freeze(t *cacheTask, r layout.Range) *Op {
	return im.acquire(t, &Op{Range: r, Change: true, Recalls: FromNobody})
}

func (im *cacheImage) release(op *Op) {
	if op.MayChangeData() {
		im.scope.endChange(op.Range)
	}
	im.table.End(op)
}

// recall reports whether all holders have returned op's range. Now and then it gives up.
func (im *cacheImage) recall(t *cacheTask, op *Op) (returned bool) {
	s, over := im.s, false
	for _, a := range im.holders {
		if !slices.Contains(op.Awaited(), a.id) {
			continue
		}
		n, r := a.holder.node, Recall{Call: Call{Epoch: im.table.Epoch}, Number: op.Number, Range: op.Range}
		if !a.isLocal() {
			r.Range = Regions(r.Range)
		} else if s.noLocalRecall && op.Recalls == FromOthers {
			im.table.Returned(op, a.id)
			continue
		}
		s.spawn(n, "recall", func() bool { return over || n.exited || n.follows != im.c }, func(t *cacheTask) {
			t.await(func() bool { return n.reaches(im.c) })
			a.holder.recalled(t, a, r)
			im.table.Returned(op, a.id)
		})
	}
	t.await(func() bool { return op.Runnable() || s.oneIn(40) })
	over = true
	if !op.Runnable() {
		s.note(im.c.node, "failed recall")
	}
	return op.Runnable()
}

// endChange is image.publish, or image.publishShared if the change has only shared blocks. It releases op.
func (im *cacheImage) endChange(op *Op, shared bool) {
	others, keepReadable := im.table.AffectsRemote(op), false
	if shared {
		keepReadable = im.table.EndRecallOfWrites(op)
	} else {
		im.table.EndRecall(op)
	}
	im.grantLocal(op.Range, op.Number)
	if others {
		g := im.newGrant(Regions(op.Range), nil, op.Number)
		g.KeepReadable = keepReadable
		im.publishRemote(g)
	}
	im.release(op)
}

// change is image.change.
func (im *cacheImage) change(t *cacheTask, r layout.Range, fn func()) {
	t.await(im.c.term.Passed)
	op := im.acquire(t, &Op{Range: r, Change: true})
	if im.recall(t, op) {
		fn()
		t.pause()
	}
	im.endChange(op, false)
}

func (im *cacheImage) unmap(t *cacheTask, b int64) {
	im.change(t, at(b), func() {
		im.s.remap(im.file, b, noAddress)
		im.refresh(at(b))
	})
}

// compareAndWrite keeps its block, so that the next change of that block recalls nothing.
func (im *cacheImage) compareAndWrite(t *cacheTask, b int64) {
	im.change(t, at(b), func() {
		im.s.writeFile(im.file, b, im.s.newValue())
		im.refresh(at(b))
		im.table.Keep(at(b), time.Time{})
	})
}

func (im *cacheImage) releaseKeptRange(t *cacheTask) {
	if r, ok := im.table.IdleRange(time.Time{}); ok {
		op := im.acquire(t, &Op{Range: r})
		im.table.Release(r, time.Time{})
		im.grantLocal(r, 0)
		im.release(op)
	}
}

// clone lets r of the target share the image's blocks. It recalls that range, or the whole image as a snapshot does.
func (im *cacheImage) clone(t *cacheTask, target *cacheImage, r layout.Range) {
	t.await(im.c.term.Passed)
	op := &Op{Range: r, Change: true}
	if im.s.oneIn(3) {
		op.Range = Everywhere
	}
	returned := im.recall(t, im.acquire(t, op))
	if returned {
		target.change(t, r, func() {
			for b := range blocksIn(r) {
				im.s.remap(target.file, b, im.file.address[b])
			}
			im.refresh(r)
			target.refresh(r)
		})
	}
	im.endChange(op, returned)
}

// findUnshared is image.findUnshared.
func (im *cacheImage) findUnshared(t *cacheTask) {
	op := im.freeze(t, wholeImage)
	im.refresh(wholeImage)
	im.table.MarkMissing(wholeImage)
	im.grantLocal(wholeImage, 0)
	im.release(op)
	im.c.spawn("recall of unshared blocks", func(t *cacheTask) {
		t.await(func() bool { return im.s.oneIn(10) })
		for b := range blocksIn(wholeImage) {
			if im.layout[b] == layout.Written && im.table.Delegated(at(b)) {
				im.change(t, Regions(at(b)), func() {})
			}
		}
	})
}

func (im *cacheImage) read(t *cacheTask, a *cacheAttachment, b int64) int {
	op := im.acquire(t, &Op{Range: at(b)})
	value := im.s.content(im.file, b)
	im.release(op)
	im.grantOnDemand(a, b)
	return value
}

// write is image.writeByMode.
func (im *cacheImage) write(t *cacheTask, a *cacheAttachment, b int64) {
	s, r := im.s, at(b)
	if !im.c.hasAllClaims() && !s.writesBeforeClaims {
		s.note(im.c.node, "wait for the claims")
		t.await(im.c.hasAllClaims)
	}
	for !im.tryWrite(t, b) {
		t.await(im.c.term.Passed)
		op := im.acquire(t, &Op{Range: r, Change: true, Recalls: FromOthers})
		returned := im.recall(t, op)
		im.endChange(op, false)
		if !returned {
			return
		}
	}
	im.grantOnDemand(a, b)
}

// tryWrite writes the block, unless image.chooseMode would demand the barrier or a recall first.
func (im *cacheImage) tryWrite(t *cacheTask, b int64) (written bool) {
	s, r, unit := im.s, at(b), Regions(at(b))
	op := &Op{Range: r}
	if im.layout[b] != layout.Written {
		op.Range = unit
	}
	im.acquire(t, op)
	moved := unit
	if s.ignoresNeighbors {
		moved = r
	}
	inPlace := im.layout[b] == layout.Written && (!im.table.Delegated(r) || s.overwritesDelegated)
	written = inPlace || im.c.term.Passed() && !im.table.Granted(r) && !im.table.Delegated(moved)
	if written {
		im.scope.beginChange(r)
		t.pause()
		if inPlace {
			s.writeFile(im.file, b, s.newValue())
		} else {
			im.writeFirst(b, op.Range == unit)
		}
		t.pause()
		im.scope.endChange(r)
	}
	im.release(op)
	return written
}

// writeFirst writes a block that the layout shows as a hole or as shared. It may fill the block's allocation unit.
func (im *cacheImage) writeFirst(b int64, holdsUnit bool) {
	s, neighbor, written := im.s, b^1, at(b)
	if im.layout[b] == layout.Shared && s.onDisk(im.file, b).State == layout.Written {
		s.note(im.c.node, "overwrite by the last owner")
	}
	if holdsUnit && im.layout[b] != layout.Written && im.layout[neighbor] != layout.Written && !s.oneIn(3) {
		if s.onDisk(im.file, neighbor).State == layout.Shared {
			s.note(im.c.node, "neighbor moved")
		}
		s.writeFile(im.file, neighbor, s.content(im.file, neighbor))
		written = Regions(written)
	}
	s.writeFile(im.file, b, s.newValue())
	im.refresh(written)
	im.grantLocal(written, 0)
}

// delegate is Coordinator.Delegate.
func (im *cacheImage) delegate(t *cacheTask, a *cacheAttachment, window layout.Range) (answer Delegation) {
	s, c, remote := im.s, im.c, !a.isLocal()
	if c.oldRelease || remote && s.soleWriter {
		return answer
	}
	t.await(c.term.Passed)
	if remote && !c.handingOver && !s.noMark {
		s.marked = true
	}
	op := im.freeze(t, window)
	for b := range blocksIn(window) {
		e := s.onDisk(im.file, b)
		allowed := slices.Contains(im.holders, a) && !(remote && c.handingOver) &&
			(!im.table.KeepsAny(Regions(at(b))) || s.delegatesKept)
		if allowed && e.State == layout.Shared && im.layout[b] == layout.Shared {
			answer.Extents = append(answer.Extents, e)
			a.hadDelegation = remote
			s.wasDelegated[im.file.address[b]] = true
		}
	}
	if err := im.table.Delegate(answer.Extents, remote); err != nil {
		panic(err)
	}
	im.release(op)
	return answer
}
