package raid

import (
	"math/bits"
	"slices"

	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// array models md RAID1 in Linux 6.1, with metadata 1.0, an internal bitmap and safe_mode_delay=0. The comments name
// the kernel's functions. This file has the I/O, and sim_array_test.go the changes of the array.
type array struct {
	*term
	members []*rdev
	slots   int
	sectors int
	events  uint64

	active     bool // not mddev.in_sync
	resyncFrom int  // recovery_cp; maxSectors: none
	superDirty bool // MD_SB_CHANGE_DEVS
	superHolds bool // MD_SB_CHANGE_PENDING
	locked     bool // reconfig_mutex
	broken     bool // MD_BROKEN
	stopped    bool

	pending int  // admitted reads and writes
	barrier bool // of a resync, or of freeze_array
	sending int  // writes that have submitted only some of their clones

	syncing, interrupted, frozen bool
	fullSync, recoveryDisabled   bool
	renewalFails, unserialized   bool // see md.ErrUnserialized

	// The bitmap has its header on one page, and its bits on another.
	bits, needed, recent set
	writers              [maxSectors / chunkSectors]int
	cleared              uint64 // events_cleared
	headerDirty          bool   // need_sync
	pageDirty, pageStale bool   // BITMAP_PAGE_DIRTY and BITMAP_PAGE_NEEDWRITE
}

type rdev struct {
	leg             *simLeg
	number          int
	slot, savedSlot int
	inSync, faulty  bool
	recovered       int // recovery_offset
	blocked         bool
	writeErrorSeen  bool
	bad             set
	badChanged      bool
	inFlight        int
}

func (r *rdev) working() bool { return r.slot >= 0 && !r.faulty }

// state is what package md makes of the flags.
func (r *rdev) state() md.MemberState {
	switch {
	case r.faulty || r.writeErrorSeen:
		return md.Failed
	case r.inSync:
		return md.InSync
	}
	return md.Behind
}

func (a *array) countMembers(match func(*rdev) bool) (n int) {
	for _, r := range a.members {
		if match(r) {
			n++
		}
	}
	return n
}

func (a *array) inSync() int { return a.countMembers(func(r *rdev) bool { return r.inSync }) }

func (a *array) degraded() bool { return a.inSync() < a.slots }

func (a *array) hasEmptySlot() bool { return a.countMembers((*rdev).working) < a.slots }

// failLeg is raid1_error.
func (a *array) failLeg(r *rdev) {
	switch {
	case r.faulty:
	case r.inSync && a.inSync() == 1:
		a.broken = true
	default:
		a.logf("%s: md fails %s", a.term, r.leg.disk)
		r.inSync = false
		r.faulty = true
		r.blocked = true
		a.interrupted = true
		a.superDirty = true
		a.superHolds = true
	}
}

// logBad is rdev_set_badblocks.
func (a *array) logBad(r *rdev, s int) bool {
	if bits.OnesCount8(uint8(r.bad|1<<s)) > a.logSize {
		a.count("full bad-block log")
		return false
	}
	a.logf("%s: md logs sector %d of %s", a.term, s, r.leg.disk)
	a.delicateMoment()
	r.bad |= 1 << s
	r.badChanged = true
	a.superDirty = true
	a.superHolds = true
	return true
}

// clearBad is rdev_clear_badblocks, which schedules no write of the log.
func (r *rdev) clearBad(s int) {
	r.badChanged = r.badChanged || r.bad.has(s)
	r.bad &^= 1 << s
}

// writeFailed is narrow_write_error and r1_sync_page_io. A gate that has failed also fails their repetition.
func (a *array) writeFailed(r *rdev, s int) {
	r.writeErrorSeen = true
	if !r.faulty && !a.logBad(r, s) {
		a.failLeg(r)
	}
}

// batch is a set of requests that md waits for together.
type batch struct{ open int }

func (a *array) start(b *batch, r *rdev, req request, then func(ok bool)) {
	b.open++
	r.inFlight++
	req.then = func() {
		b.open--
		r.inFlight--
		then(req.result == machine.OK)
	}
	a.gates.submit(r.leg, &req)
}

func (a *array) finish(b *batch) { a.await(func() bool { return b.open == 0 }) }

func (a *array) io(r *rdev, op machine.Op, s int, b block) (block, bool) {
	if !slices.Contains(a.members, r) {
		return b, false
	}
	r.inFlight++
	b, ok := a.gates.do(r.leg, op, s, b)
	r.inFlight--
	return b, ok
}

// writeMetadata is md_super_write with super_written.
func (a *array) writeMetadata(b *batch, r *rdev, place int, content block) {
	a.start(b, r, request{op: machine.Write, place: place, block: content}, func(ok bool) {
		if !ok {
			a.failLeg(r)
		}
	})
}

// writePage is write_page. Each leg gets the contents that the page has when that leg's turn comes.
func (a *array) writePage(place int) {
	var b batch
	for _, r := range slices.Clone(a.members) {
		a.pause()
		content := block{value: int(a.bits)}
		if place == headerPlace {
			content.value = int(a.cleared)
		}
		if r.working() {
			a.writeMetadata(&b, r, place, content)
		}
	}
	a.finish(&b)
}

// unplug is md_bitmap_unplug. Only the thread that takes the page's flag waits, so another write can overtake the bit.
func (a *array) unplug() {
	if !a.pageDirty && !a.pageStale {
		return
	}
	a.pageDirty = false
	a.pageStale = false
	if !a.calm && a.chance(a.preemption) {
		if a.chance(10) {
			a.delicateMoment()
		}
		a.sleep(a.rand.IntN(8 * tickTime))
	}
	a.writePage(bitsPlace)
}

// sweep is md_bitmap_daemon_work.
func (a *array) sweep() {
	if a.headerDirty {
		a.headerDirty = false
		a.writePage(headerPlace)
	}
	for chunk, writers := range a.writers {
		if a.bits.has(chunk) && writers == 0 && !(a.needed | a.recent).has(chunk) && !a.headerDirty {
			a.bits &^= 1 << chunk
			a.pageStale = true
		}
	}
	a.recent = 0
	if a.pageStale && !a.pageDirty {
		a.pageStale = false
		a.writePage(bitsPlace)
	}
}

func (a *array) raiseBarrier() {
	a.await(func() bool { return !a.barrier })
	a.barrier = true
	a.await(func() bool { return a.pending == 0 })
}

// write is raid1_write_request and what follows it. It reports whether md acknowledges the write.
func (a *array) write(op machine.Op, s int, content block) (acknowledged bool) {
	if a.broken {
		return false
	}
	if !a.active { // md_write_start
		a.active = true
		a.superDirty = true
		a.superHolds = true
	}
	a.await(func() bool {
		return !a.superHolds && !a.barrier && !slices.ContainsFunc(a.members, func(r *rdev) bool { return r.blocked })
	})
	a.pending++
	chunk, missed := s/chunkSectors, a.hasEmptySlot()
	targets := slices.DeleteFunc(slices.Clone(a.members), func(r *rdev) bool {
		return !r.working() || r.writeErrorSeen && r.bad.has(s)
	})
	a.writers[chunk]++
	a.pageDirty = a.pageDirty || !a.bits.has(chunk)
	a.bits |= 1 << chunk
	a.pause()
	a.unplug()
	acknowledged, failed := a.writeClones(targets, request{op: op, place: s, block: content})
	a.pending-- // raid1d has the request, so freeze_array does not wait for it
	if failed {
		a.await(func() bool { return !a.superHolds })
		missed = missed || a.degraded()
	}
	a.writers[chunk]-- // md_bitmap_endwrite
	a.recent |= 1 << chunk
	if missed {
		a.needed |= 1 << chunk
	} else if !a.degraded() && a.cleared < a.events {
		a.cleared = a.events
		a.headerDirty = true
	}
	return acknowledged
}

// writeClones is raid1_submit_write and raid1_end_write_request: one leg suffices, and a discard cannot fail.
func (a *array) writeClones(targets []*rdev, req request) (upToDate, failed bool) {
	var b batch
	a.sending++
	for i, r := range targets {
		if i > 0 {
			a.pause()
		}
		if r.faulty {
			failed = true
			continue
		}
		a.start(&b, r, req, func(ok bool) {
			if !ok && req.op == machine.Write {
				failed = true
				a.writeFailed(r, req.place)
				return
			}
			upToDate = upToDate || r.inSync
			if ok {
				r.clearBad(req.place)
			}
		})
	}
	a.sending--
	a.finish(&b)
	return upToDate, failed
}

// sources returns the legs from which a resync may read a sector.
func (a *array) sources(s int) []*rdev {
	return slices.DeleteFunc(a.readable(s), func(r *rdev) bool { return !r.inSync })
}

// readable is read_balance. It returns the legs that may have a sector, with the local one first. That includes a leg
// whose recovery has passed the sector, although its copy is not current.
func (a *array) readable(s int) []*rdev {
	legs := slices.DeleteFunc(slices.Clone(a.members), func(r *rdev) bool {
		return !r.working() || !r.inSync && s >= r.recovered || r.bad.has(s)
	})
	slices.SortStableFunc(legs, func(x, y *rdev) int { return x.slot - y.slot })
	if i := slices.IndexFunc(legs, func(r *rdev) bool { return r.leg.disk.node == a.node }); i > 0 && s < a.resyncFrom {
		legs[0], legs[i] = legs[i], legs[0]
	}
	return legs
}

// read is raid1_read_request and handle_read_error.
func (a *array) read(s int) (block, bool) {
	for range maxCopies + 1 {
		a.await(func() bool { return !a.barrier })
		legs := a.readable(s)
		if len(legs) == 0 {
			break
		}
		if !legs[0].inSync {
			a.count("read from a recovering leg")
		}
		a.pending++
		content, ok := a.io(legs[0], machine.Read, s, block{})
		a.pending--
		if ok {
			return content, true
		}
		a.raiseBarrier()
		if !legs[0].faulty {
			a.repair(legs[0], s)
		}
		a.barrier = false
	}
	return block{}, false
}

// readAny tries the legs in turn, and rewrites the sector on those that failed before one succeeded.
func (a *array) readAny(legs []*rdev, s int) (block, bool) {
	for i, r := range legs {
		content, ok := a.io(r, machine.Read, s, block{})
		if !ok {
			continue
		}
		for _, unreadable := range legs[:i] {
			a.count("repair")
			if unreadable.faulty {
				continue
			}
			if _, ok := a.io(unreadable, machine.Write, s, content); !ok {
				a.writeFailed(unreadable, s)
			}
		}
		return content, true
	}
	return block{}, false
}

// repair is fix_read_error.
func (a *array) repair(failed *rdev, s int) {
	others := slices.DeleteFunc(a.readable(s), func(r *rdev) bool { return r == failed })
	if _, ok := a.readAny(append([]*rdev{failed}, others...), s); !ok && !a.logBad(failed, s) {
		a.failLeg(failed)
	}
}

func (r *rdev) recovering() bool { return r.working() && !r.inSync }

// sync is md_do_sync and md_reap_sync_thread. A resync after a crash or a grow goes before a recovery.
func (a *array) sync() {
	resync := a.resyncFrom < maxSectors
	a.raiseBarrier() // writes that began before a leg was added end first
	a.barrier = false
	for s := 0; s < a.sectors && !a.interrupted; s++ {
		for _, r := range a.members { // md does this at each write of the superblocks
			if r.recovering() {
				r.recovered = max(r.recovered, s)
			}
		}
		chunk := s / chunkSectors
		if !a.fullSync && !a.needed.has(chunk) || resync && s < a.resyncFrom {
			continue
		}
		a.sleep(a.rand.IntN(a.syncTime))
		a.raiseBarrier()
		complete := !a.hasEmptySlot() && (!resync || !a.degraded())
		if !a.syncSector(s, resync) {
			a.interrupted = true
			a.needed |= 1 << chunk
		} else if complete && s%chunkSectors == chunkSectors-1 {
			a.needed &^= 1 << chunk
		}
		a.barrier = false
	}
	a.await(func() bool { return !a.locked })
	for _, r := range a.members {
		switch {
		case !r.recovering():
		case a.interrupted: // remove_and_add_spares
			r.savedSlot = r.slot
		case !resync: // raid1_spare_active
			a.logf("%s: md calls %s in sync", a.term, r.leg.disk)
			r.inSync = true
			a.delicateMoment()
		}
	}
	if !a.interrupted {
		a.resyncFrom = maxSectors
		a.fullSync = a.fullSync && resync
	}
	a.updateSuperblocks()
	a.syncing = false
}

// syncSector is raid1_sync_request, fix_sync_read_error and sync_request_write.
func (a *array) syncSector(s int, resync bool) bool {
	sources := a.sources(s)
	targets := slices.DeleteFunc(slices.Clone(a.members), func(r *rdev) bool {
		return !r.working() || r.inSync && (!resync || len(sources) > 0 && r == sources[0])
	})
	if len(targets) == 0 {
		return true
	}
	content, readable := a.readAny(sources, s)
	if !readable {
		a.count("unreadable source")
		for _, r := range slices.Clone(a.members) {
			if r.working() && (len(sources) > 0 || slices.Contains(targets, r)) && !a.logBad(r, s) {
				a.recoveryDisabled = true
				return false
			}
		}
		if len(sources) == 0 {
			return true
		}
		content = a.garbage()
	}
	succeeded := true
	var b batch
	for _, r := range targets {
		if r.faulty {
			succeeded = false
			continue
		}
		a.start(&b, r, request{op: machine.Write, place: s, block: content}, func(ok bool) {
			if !ok {
				succeeded = false
				a.writeFailed(r, s)
			} else if readable {
				r.clearBad(s)
			}
		})
	}
	a.finish(&b)
	return succeeded
}

// superblockOf is super_1_sync.
func (a *array) superblockOf(r *rdev, roles []int) *superblock {
	return &superblock{
		Array: arrayName, DiskID: r.leg.disk.id, Size: int64(a.sectors) * sectorSize, Events: a.events,
		Clean: !a.active && a.resyncFrom == maxSectors, Slot: r.slot, InSync: r.inSync, Number: r.number, Roles: roles,
		slots: a.slots, byBitmap: r.savedSlot >= 0, hasLog: r.bad != 0,
	}
}

// updateSuperblocks is md_update_sb.
func (a *array) updateSuperblocks() {
	a.await(func() bool { return !a.locked })
	a.locked = true
	for again := true; again; again = a.superDirty {
		a.superDirty = false
		a.events++
		members := slices.Clone(a.members)
		roles := slices.Repeat([]int{md.Spare}, maxCopies+1)
		supers := make([]*superblock, len(members))
		for i, r := range members {
			if !r.faulty {
				roles[r.number] = r.slot
			}
			supers[i] = a.superblockOf(r, roles)
		}
		a.writePage(headerPlace)
		var b batch
		for i, r := range members {
			if r.faulty {
				continue
			}
			a.writeMetadata(&b, r, superPlace, block{super: supers[i]})
			if r.badChanged && r.bad != 0 {
				r.badChanged = false
				a.writeMetadata(&b, r, logPlace, block{value: int(r.bad)})
			}
		}
		a.finish(&b)
	}
	for _, r := range a.members {
		r.blocked = false
	}
	a.superHolds = false
	a.locked = false
}
