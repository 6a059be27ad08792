package raid

import (
	"context"
	"errors"
	"slices"

	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

var arrayName = md.ArrayOf(volumeID)

// thread is md_check_recovery.
func (a *array) thread() {
	for sweepAt := a.now; ; {
		a.await(func() bool {
			return !a.stopped && !a.locked && (a.superDirty || a.now >= sweepAt || a.wantsSync())
		})
		switch {
		case a.superDirty:
			a.updateSuperblocks()
		case a.wantsSync():
			a.giveSlots()
			a.syncing = true
			a.interrupted = false
			a.spawn(&a.process, a.sync)
		default:
			a.locked = true
			a.sweep()
			a.locked = false
			sweepAt = a.now + a.sweepTime
		}
	}
}

func (a *array) wantsSync() bool {
	if a.syncing || a.frozen {
		return false
	}
	behind := func(r *rdev) bool { return !r.inSync && !r.faulty }
	return a.resyncFrom < maxSectors || !a.recoveryDisabled && slices.ContainsFunc(a.members, behind)
}

// giveSlots is remove_and_add_spares and raid1_add_disk.
func (a *array) giveSlots() {
	for _, r := range a.members {
		if r.slot >= 0 || r.faulty {
			continue
		}
		taken := func(slot int) bool {
			return slot < 0 || slot >= a.slots ||
				slices.ContainsFunc(a.members, func(o *rdev) bool { return o.slot == slot })
		}
		slot := r.savedSlot
		for next := 0; taken(slot); next++ {
			slot = next
		}
		r.slot = slot
		a.fullSync = a.fullSync || r.savedSlot < 0
		a.pageStale = true // md_bitmap_write_all
		a.superDirty = true
	}
}

// withoutSync interrupts a resync for a change.
func (a *array) withoutSync(change func()) {
	a.frozen = true
	a.interrupted = true
	a.await(func() bool { return !a.syncing && !a.locked })
	change()
	a.frozen = false
}

func (a *array) load(leg md.Leg) (*rdev, image, error) {
	l := a.gates.legAt(leg.Path)
	m, err := a.gates.readMetadata(l, superPlace, logPlace, headerPlace, bitsPlace)
	if err != nil {
		return nil, m, err
	}
	sb := m[superPlace].super
	return &rdev{leg: l, number: sb.Number, slot: sb.Slot, savedSlot: sb.Slot, bad: m.logged()}, m, nil
}

// Assemble is super_1_validate and md_bitmap_load. md tolerates a difference of one event.
func (a *array) Assemble(_ context.Context, legs ...md.Leg) error {
	var members []*rdev
	var images []image
	for _, leg := range legs {
		r, m, err := a.load(leg)
		if err != nil {
			return err
		}
		r.inSync = m[superPlace].super.InSync
		members = append(members, r)
		images = append(images, m)
	}
	freshest := slices.MaxFunc(images, func(x, y image) int {
		return int(x[superPlace].super.Events) - int(y[superPlace].super.Events)
	})[superPlace].super
	for i, m := range images {
		if !members[i].inSync || m[superPlace].super.Events+1 < freshest.Events {
			return errors.New("md has left a leg out")
		}
	}
	a.members = members
	a.slots = freshest.slots
	a.sectors = int(freshest.Size / sectorSize)
	a.events = freshest.Events
	a.cleared = uint64(images[0][headerPlace].value)
	a.bits = set(images[0][bitsPlace].value)
	if freshest.Clean {
		a.resyncFrom = maxSectors
	}
	if !freshest.Clean || a.degraded() && a.cleared != a.events {
		a.needed = a.bits
	}
	if len(legs) > 1 && freshest.Clean {
		a.count("assembly of several copies")
	}
	a.writePage(headerPlace)
	a.spawn(&a.process, a.thread)
	a.await(func() bool { return len(legs) > 1 || a.resyncFrom == maxSectors })
	return nil
}

// AssembleFrom is md.Array.AssembleFrom.
func (a *array) AssembleFrom(ctx context.Context, source md.Leg, followers []md.Leg, how md.Recovery) error {
	legs := append([]md.Leg{source}, followers...)
	images := make([]image, len(legs))
	roles := slices.Repeat([]int{md.Spare}, maxCopies+1)
	var dirty set
	for slot, leg := range legs {
		r, m, err := a.load(leg)
		if err != nil {
			return err
		}
		images[slot] = m
		roles[r.number] = slot
		dirty |= set(m[bitsPlace].value)
	}
	first := images[0][superPlace].super
	if how == md.InFull {
		a.count("full resync of followers")
		dirty = 0xff
	}
	for slot, leg := range legs {
		m := images[0]
		sb := *images[slot][superPlace].super
		sb.Events, sb.Size, sb.slots = first.Events, first.Size, max(first.slots, len(legs))
		sb.Clean, sb.Slot, sb.Roles = false, slot, roles
		m[superPlace].super = &sb
		m[bitsPlace].value = int(dirty & (1<<(first.Size/sectorSize/chunkSectors) - 1))
		if err := a.writePlaces(a.gates.legAt(leg.Path), &m, headerPlace, bitsPlace, superPlace); err != nil {
			return err
		}
	}
	a.count("assembly with followers")
	return a.Assemble(ctx, legs...)
}

func (a *array) writePlaces(l *simLeg, m *image, places ...int) error {
	for _, place := range places {
		if _, ok := a.gates.do(l, machine.Write, place, m[place]); !ok {
			return errIO
		}
	}
	return nil
}

// Stop is __md_stop_writes.
func (a *array) Stop(context.Context) error {
	a.withoutSync(func() { a.stopped = true })
	a.sweep()
	a.sweep()
	a.writePage(headerPlace)
	if a.active || a.superDirty {
		a.active = false
		a.updateSuperblocks()
	}
	a.members = nil
	return nil
}

func (a *array) Status() (md.Status, error) {
	s := md.Status{Size: int64(a.sectors) * sectorSize, Slots: a.slots, Action: md.Idle}
	if a.resyncFrom < maxSectors {
		s.Action = md.Resyncing
		s.ResyncPending = true
	} else if a.syncing {
		s.Action = md.Recovering
	}
	for _, r := range a.members {
		s.Members = append(s.Members, md.Member{
			Path: r.leg.path, State: r.state(), Room: maxSectors * sectorSize, BadBlocks: r.bad.ranges(),
		})
	}
	a.pause()
	return s, nil
}

func (a *array) reportedInSync() int {
	return a.countMembers(func(r *rdev) bool { return r.state() == md.InSync })
}

func (a *array) settled() bool {
	return a.resyncFrom == maxSectors && a.reportedInSync() == len(a.members)
}

// SetSlots is raid1_reshape, which packs the members into the first slots.
func (a *array) SetSlots(copies int) error {
	if max(copies, 2) < len(a.members) {
		return errors.New("too many members")
	}
	a.withoutSync(func() {
		a.raiseBarrier()
		a.slots = max(copies, 2)
		next := 0
		for _, r := range slices.SortedFunc(slices.Values(a.members), func(x, y *rdev) int { return x.slot - y.slot }) {
			if r.slot >= 0 {
				r.slot = next
				next++
			}
		}
		a.barrier = false
		a.updateSuperblocks()
	})
	return nil
}

// Add is md.Array.Add, which prepares the copy's metadata, and then md_add_new_disk.
func (a *array) Add(leg md.Leg, how md.Recovery) error {
	if !a.settled() {
		return md.ErrUnsettled
	}
	a.checkSource(a.term, a.gates.legAt(leg.Path))
	if len(a.members) >= a.slots {
		return errors.New("all slots are taken")
	}
	r, m, err := a.load(leg)
	if err != nil {
		return err
	}
	for slices.ContainsFunc(a.members, func(o *rdev) bool { return o.number == r.number }) {
		r.number = (r.number + 1) % (maxCopies + 1)
	}
	sb := *m[superPlace].super
	if how == md.InFull {
		sb = superblock{Array: sb.Array, DiskID: sb.DiskID, Size: sb.Size, Clean: sb.Clean, Slot: md.Spare}
		r.bad = 0
	}
	sb.byBitmap = sb.byBitmap || sb.InSync
	sb.InSync = false
	sb.Number = r.number
	if how == md.ByBitmap { // the copy's own bits are merged
		a.bits |= set(m[bitsPlace].value) & (1<<(a.sectors/chunkSectors) - 1)
		a.needed |= set(m[bitsPlace].value) & a.bits
		a.writePage(bitsPlace)
	}
	m[superPlace].super = &sb
	m[bitsPlace].value = 0xff
	m[headerPlace].value = int(sb.Events)
	if err := a.writePlaces(r.leg, &m, superPlace, headerPlace, bitsPlace); err != nil {
		return err
	}
	a.withoutSync(func() {
		r.slot = md.Spare
		if sb.Events < a.cleared || !sb.byBitmap {
			r.savedSlot = md.Spare
		}
		a.count(map[bool]string{true: "full recovery", false: "recovery by the bitmap"}[r.savedSlot < 0])
		a.logf("%s: md adds %s with the saved slot %d", a.term, r.leg.disk, r.savedSlot)
		a.raiseBarrier() // for serialize_policy
		a.barrier = false
		a.members = append(a.members, r)
		a.recoveryDisabled = false
		a.superDirty = true
		if a.renewalFails {
			a.unserialized = true
			a.failLeg(r)
		}
	})
	if a.unserialized {
		return md.ErrUnserialized
	}
	return nil
}

// fail is md.Array.Fail.
func (a *array) fail(r *rdev) error {
	if r.state() == md.InSync && a.reportedInSync() == 1 {
		return md.ErrLastMember
	}
	a.failLeg(r)
	if !r.faulty {
		return errors.New("md keeps its last leg")
	}
	return nil
}

func (a *array) Remove(_ context.Context, legPath string) error {
	i := slices.IndexFunc(a.members, func(r *rdev) bool { return r.leg.path == legPath })
	if i < 0 {
		return nil
	}
	r := a.members[i]
	if err := a.fail(r); err != nil {
		return err
	}
	a.withoutSync(func() {
		a.await(func() bool { return !r.blocked && r.inFlight == 0 && !a.locked })
		a.members = slices.Delete(a.members, i, i+1)
		a.updateSuperblocks()
	})
	return nil
}

// Drain is mddev_suspend and mddev_resume.
func (a *array) Drain() error {
	a.raiseBarrier()
	a.barrier = false
	return nil
}

func (a *array) WriteSuperblocks() error {
	a.updateSuperblocks()
	return nil
}

// Grow is raid1_resize and md_bitmap_resize.
func (a *array) Grow(size int64) error {
	sectors := int(size / sectorSize)
	if sectors <= a.sectors {
		return nil
	}
	if !a.settled() {
		return md.ErrUnsettled
	}
	a.count("grow")
	a.withoutSync(func() {
		a.raiseBarrier()
		for s := a.sectors; s < sectors; s++ {
			a.bits |= 1 << (s / chunkSectors)
			a.needed |= 1 << (s / chunkSectors)
		}
		a.writePage(bitsPlace)
		a.barrier = false
		a.resyncFrom = min(a.resyncFrom, a.sectors)
		a.sectors = sectors
		a.updateSuperblocks()
	})
	return nil
}
