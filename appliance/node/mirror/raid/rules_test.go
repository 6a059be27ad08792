package raid

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// These tests have what the simulation cannot notice: refusals, needless resyncs, and rules that back up another.

func mirrorOf(copies, current string) records.Mirror {
	m := records.Mirror{Format: records.MirrorFormatMD, Size: 1 << 20, Current: strings.Fields(current)}
	for i, node := range strings.Fields(copies) {
		m.Copies = append(m.Copies, records.MirrorCopy{Node: node, DiskID: uint64(i), DiskSize: 1 << 30})
	}
	return m
}

func TestChangesOfTheCopiesAreRefused(t *testing.T) {
	add := func(node string, diskSize int64) func(*records.Mirror) error {
		return func(m *records.Mirror) error {
			return AddCopy(m, records.MirrorCopy{Node: node, DiskID: 9, DiskSize: diskSize})
		}
	}
	replace := func(node string, diskSize int64) func(*records.Mirror) error {
		return func(m *records.Mirror) error {
			return ReplaceCopy(m, records.MirrorCopy{Node: node, DiskID: 8, DiskSize: diskSize})
		}
	}
	addWhileReplacing := func(m *records.Mirror) error { return errors.Join(replace("A", 1<<30)(m), add("C", 1<<30)(m)) }
	cancelB := func(m *records.Mirror) error { return CancelReplacement(m, m.Copy("B").ID()) }
	removeB := func(m *records.Mirror) error { return RemoveStaleCopy(m, "B") }
	for _, c := range []struct {
		copies, current, want string
		change                func(*records.Mirror) error
	}{
		{"A B", "A", "already has a copy", add("B", 1<<30)},
		{"A B C", "A", "already has 3 copies", add("D", 1<<30)},
		{"A", "A", "too small", add("B", 1<<20)},
		{"A", "", "not known", add("B", 1<<30)},
		{"A B", "A", "has no copy", replace("C", 1<<30)},
		{"A B", "A", "too small", replace("B", 1<<20)},
		{"A B C", "A", "already has 3 copies", replace("B", 1<<30)},
		{"A B", "A", "is being replaced", addWhileReplacing},
		{"A B", "A B", "already finished", cancelB},
		{"A B", "A B", "only the coordinator", removeB},
		{"A B", "", "not known", removeB},
	} {
		m := mirrorOf(c.copies, c.current)
		err := c.change(&m)
		if api.CodeOf(err) != api.Refused || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
		if !slices.Equal(m.Copies, mirrorOf(c.copies, c.current).Copies) {
			t.Errorf("%+v: the copies are now %+v", c, m.Copies)
		}
	}
}

func TestAddCopyCanBeRepeated(t *testing.T) {
	m := mirrorOf("A", "A")
	for range 2 {
		err := AddCopy(&m, records.MirrorCopy{Node: "B", DiskID: 1, DiskSize: 1 << 30})
		if err != nil || len(m.Copies) != 2 || !m.Copies[1].FullResync || m.IsCurrent("B") {
			t.Fatalf("%+v, %v", m, err)
		}
	}
}

func TestChooseRecovery(t *testing.T) {
	stale := md.Superblock{Size: 2, Slot: 1}
	damaged := md.Status{Size: 2, Members: []md.Member{{BadBlocks: []md.Range{{Length: 1}}}}}
	if chooseRecovery(&records.MirrorCopy{ResyncBegun: true}, stale, damaged) != md.InFull {
		t.Error("an interrupted resync from a copy with bad blocks goes on by the bitmap")
	}
	hiding := md.Superblock{Size: 2, Slot: 1, BadBlocks: []md.Range{{Length: 1}}}
	for name, c := range map[string]struct {
		copy records.MirrorCopy
		sb   md.Superblock
		want md.Recovery
	}{
		"stale":             {records.MirrorCopy{}, stale, md.ByBitmap},
		"interrupted":       {records.MirrorCopy{ResyncBegun: true}, stale, md.ByBitmap},
		"with an old log":   {records.MirrorCopy{ResyncBegun: true}, hiding, md.InFull},
		"with bad blocks":   {records.MirrorCopy{}, hiding, md.InFull},
		"marked":            {records.MirrorCopy{FullResync: true}, stale, md.InFull},
		"never filled":      {records.MirrorCopy{}, md.Superblock{Size: 2, Slot: md.Spare}, md.InFull},
		"older than a grow": {records.MirrorCopy{}, md.Superblock{Size: 1, Slot: 1}, md.InFull},
	} {
		if got := chooseRecovery(&c.copy, c.sb, md.Status{Size: 2}); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestChooseRestored(t *testing.T) {
	const none = md.Spare
	copyOf := func(number int, events uint64, clean bool, roles ...int) copySuperblock {
		return copySuperblock{md.Superblock{
			Number: number, Slot: roles[number], InSync: true, Events: events, Clean: clean, Roles: roles,
		}, string(rune('A' + number))}
	}
	onB := func(c copySuperblock) copySuperblock { return copySuperblock{c.Superblock, "B"} }
	filling := onB(copyOf(0, 9, true, 0, none))
	filling.InSync = false
	spare := copySuperblock{md.Superblock{Slot: none, Roles: []int{0}}, "B"}
	for name, c := range map[string]struct {
		a, b copySuperblock
		want string
	}{
		"the same stop":      {copyOf(0, 5, true, 0, 1), copyOf(1, 5, true, 0, 1), "AB"},
		"one went on":        {copyOf(0, 5, false, 0, 1), copyOf(1, 6, false, none, 1), "B"},
		"a tie in use":       {copyOf(0, 5, false, 0, 1), copyOf(1, 5, false, 0, 1), ""},
		"one event ahead":    {copyOf(0, 6, false, 0, 1), copyOf(1, 5, false, 0, 1), ""},
		"both ran alone":     {copyOf(0, 9, true, 0, none), copyOf(1, 6, true, none, 1), ""},
		"one number twice":   {copyOf(0, 50, true, 0, none), onB(copyOf(0, 8, true, 0, none)), ""},
		"and one count":      {copyOf(0, 9, true, 0, none), filling, ""},
		"a later spare":      {copyOf(0, 9, true, 0, none), spare, ""},
		"an unknown member":  {copyOf(0, 9, true, 0, none, 1), copyOf(1, 5, false, 0, 1), ""},
		"a stop with others": {copyOf(0, 5, true, 0, 1, 2), copyOf(1, 5, true, 0, 1, 2), ""},
	} {
		winners, err := chooseRestored([]copySuperblock{c.a, c.b})
		if got := strings.Join(nodesOf(winners), ""); got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

// calmWorld returns a world without faults, in which A and B are current and one of them serves.
func calmWorld(t *testing.T) *world {
	w := newWorld(1, map[string]int{}, nil)
	t.Cleanup(w.stopTasks)
	w.calmDown()
	w.addCopy(w.node("B"))
	w.awaitRedundancy(t)
	clear(w.counts)
	return w
}

func (w *world) awaitRedundancy(t *testing.T) {
	t.Helper()
	if !w.run(patience, w.isRedundant) {
		t.Fatalf("the record is %+v: %s", w.db.record, w.failure)
	}
}

func (w *world) call(f func(context.Context) error) (err error) {
	done := false
	w.spawn(&process{}, func() {
		err = f(context.Background())
		done = true
	})
	w.run(patience, func() bool { return done })
	return err
}

func TestResyncsAreAsShortAsPossible(t *testing.T) {
	for name, c := range map[string]struct {
		fault func(*world, *node)
		want  string
	}{
		"a move":             {(*world).move, "assembly of several copies"},
		"a short blackout":   {(*world).flicker, "assembly with followers"},
		"a lost coordinator": {(*world).loseCoordinator, "recovery by the bitmap"},
	} {
		w := calmWorld(t)
		w.run(10*tickTime, nil)
		w.awaitNextTerm(c.fault)
		w.awaitRedundancy(t)
		if w.counts["full recovery"]+w.counts["full resync of followers"] != 0 || w.counts[c.want] != 1 {
			t.Errorf("after %s: %v", name, w.counts)
		}
	}
}

// loseCoordinator keeps the coordinator's node down until a successor serves.
func (w *world) loseCoordinator(*node) {
	lost := w.db.holder
	w.halt(lost.node)
	w.run(patience, func() bool { return w.db.holder != nil && w.db.holder != lost && w.db.holder.serving })
	w.revive(lost.node)
}

// awaitNextTerm returns when a term serves that has begun after the fault.
func (w *world) awaitNextTerm(fault func(*world, *node)) {
	before := w.termCount
	fault(w, nil)
	w.run(patience, func() bool { return w.termCount > before && w.db.holder != nil && w.db.holder.serving })
}

func TestCrashesLoseNoSectorThatOneCopyCanRead(t *testing.T) {
	w := calmWorld(t)
	w.run(10*tickTime, nil)
	w.quiet = true
	m := cloneRecord(w.db.record)
	m.BitmapIncomplete = true
	w.put(m)
	w.syncTime = 5 * tickTime
	w.rotSector(w.node("A"), 2)
	w.rotSector(w.node("B"), 3)
	for range 3 { // each crash interrupts the resync
		w.awaitNextTerm((*world).flicker)
	}
	w.awaitRedundancy(t)
	if !w.readAll() || w.failure != "" || w.sectors[2].lost || w.sectors[3].lost {
		t.Errorf("%+v: %s", w.sectors, w.failure)
	}
	if w.counts["full resync of followers"] != 3 {
		t.Errorf("%v", w.counts)
	}
}

// A copy that has missed writes cannot stand in for an unreadable sector of a dirty chunk. Both histories here leave
// the same readable contents on both disks, yet the stale copy has the acknowledged data in only one of them.
func TestDisksCannotTellWhetherAStaleCopyHasASector(t *testing.T) {
	history := func(written ...int) (source, stale [places]int, staleIsRight bool) {
		w, kept, dropped := degradedWorld(t)
		w.call(func(context.Context) error {
			for _, s := range written {
				w.db.holder.array.write(machine.Write, s, block{value: 1000})
			}
			return nil
		})
		for place := 1; place < places; place++ { // sector 0 has become unreadable
			source[place] = kept.durable[place].value
		}
		for place := range places {
			stale[place] = dropped.durable[place].value
		}
		return source, stale, dropped.durable[0] == kept.durable[0]
	}
	source, stale, isRight := history(1, 1)
	otherSource, otherStale, otherIsRight := history(0, 1)
	if source != otherSource || stale != otherStale || !isRight || otherIsRight {
		t.Errorf("%v, %v, %t\n%v, %v, %t", source, stale, isRight, otherSource, otherStale, otherIsRight)
	}
}

func TestAReplacementKeepsTwoCurrentCopies(t *testing.T) {
	w := calmWorld(t)
	lapsed := func() bool { return len(w.db.record.Current) < 2 }
	w.addCopy(w.node("C"))
	w.run(patience, func() bool { return lapsed() || w.isRedundant() })
	w.removeCopy(w.node("A"))
	w.run(20*tickTime, lapsed)
	if !slices.Equal(w.db.record.Current, []string{"B", "C"}) || w.db.holder.array.slots != 2 || w.failure != "" {
		t.Errorf("the record is %+v: %s", w.db.record, w.failure)
	}
}

func TestAReplacementWithinANodeKeepsTwoCurrentCopies(t *testing.T) {
	w := calmWorld(t)
	holder := w.db.holder
	lapsed := func() bool { return len(w.db.record.Current) < 2 }
	for _, n := range w.nodes[:2] { // one of them coordinates
		old := n.disk
		w.replaceCopy(n)
		w.run(patience, func() bool { return lapsed() || w.isRedundant() })
		if lapsed() || n.disk == old || !w.db.record.IsCurrentDisk(n.disk.copyID()) || holder.dead || w.failure != "" {
			t.Fatalf("the record is %+v: %s", w.db.record, w.failure)
		}
	}
}

func TestARestoreOrARemovalEndsAReplacement(t *testing.T) {
	m := mirrorOf("A B", "A")
	if err := ReplaceCopy(&m, records.MirrorCopy{Node: "B", DiskID: 9, DiskSize: 1 << 30}); err != nil {
		t.Fatal(err)
	}
	restored := m.WithCurrent(time.Time{})
	if err := RemoveStaleCopy(&m, "B"); err != nil || m.IsReplacing() || restored.IsReplacing() {
		t.Errorf("%+v, %+v: %v", m, restored, err)
	}
}

func TestAResyncMarksTheOtherStaleCopy(t *testing.T) {
	w := calmWorld(t)
	w.addCopy(w.node("C"))
	w.awaitRedundancy(t)
	w.run(10*tickTime, nil)
	w.survivor = w.node("A")
	w.awaitNextTerm((*world).blackout)
	w.survivor = nil
	w.revive(w.node("B"))
	w.revive(w.node("C"))
	clear(w.counts)
	w.awaitRedundancy(t)
	if w.counts["full recovery"] != 1 || w.counts["recovery by the bitmap"] != 1 {
		t.Errorf("%v", w.counts)
	}
}

func TestOnlyTheTermWritesAndIsConfirmed(t *testing.T) {
	w := calmWorld(t)
	own := w.db.holder.record
	a, other := records.CopyID{Node: "A"}, records.CopyID{Node: "A", DiskID: 7}
	for name, term := range map[string]Term{
		"an earlier term":  {own.Term.Key - 1, own.Term.Nonce},
		"before a restore": {own.Term.Key, "other"},
	} {
		r := Record{own.Store, volumeID, term}
		err := w.call(func(ctx context.Context) error { return r.Confirm(ctx, a) })
		if !errors.Is(err, ErrTermOver) {
			t.Errorf("%s is confirmed: %v", name, err)
		}
		if err := w.call(func(ctx context.Context) error { return r.Drop(ctx, a) }); !errors.Is(err, ErrTermOver) {
			t.Errorf("%s drops a copy: %v", name, err)
		}
	}
	if w.call(func(ctx context.Context) error { return own.Confirm(ctx, other) }) == nil {
		t.Error("another disk is confirmed")
	}
	err := w.call(func(ctx context.Context) error { return w.offline(w.node("A")).Use(ctx, "A") })
	if api.CodeOf(err) != api.Busy {
		t.Errorf("a copy is chosen during a term: %v", err)
	}
	w.offlineUntil = w.now + patience
	m := w.db.record
	w.deleteKey(w.db.holder)
	if err := w.call(func(ctx context.Context) error { return own.write(ctx, m) }); !errors.Is(err, store.ErrConflict) {
		t.Errorf("the record is written after the term: %v", err)
	}
	own.Term.Key = 0
	err = w.call(func(ctx context.Context) error { return own.Confirm(ctx, a) })
	if !errors.Is(err, ErrTermOver) {
		t.Errorf("the absence of a term is confirmed: %v", err)
	}
}

func TestAChoiceMarksTheOtherCopy(t *testing.T) {
	w := calmWorld(t)
	w.use(w.node("B"))
	w.run(patience, func() bool { return w.db.record.IsOnlyCurrent("B") })
	if !w.db.record.Copy("A").FullResync {
		t.Errorf("the record is %+v", w.db.record)
	}
}

func TestAChoiceLeavesNoFollower(t *testing.T) {
	w := calmWorld(t)
	w.run(10*tickTime, nil)
	w.syncTime = patience
	w.awaitNextTerm((*world).flicker)
	source := w.db.holder.node
	w.offlineUntil = w.now + patience
	w.db.holder.end("the test ends it")
	w.run(5*tickTime, nil)
	if len(w.named) != 2 || len(w.current) != 1 {
		t.Fatalf("the record is %+v", w.db.record)
	}
	err := w.call(func(ctx context.Context) error { return w.offline(source).Use(ctx, source.name) })
	if err != nil || len(w.named) != 1 {
		t.Errorf("the record is %+v: %v", w.db.record, err)
	}
}

func TestAnUnconvertedCopyIsNotUsed(t *testing.T) {
	w := calmWorld(t)
	m := cloneRecord(w.db.record)
	m.Conversion = &records.MirrorConversion{Pending: []records.PendingCopy{{DiskID: m.Copy("B").DiskID}}}
	w.put(m)
	w.move(nil)
	w.run(100*tickTime, nil)
	if !w.db.record.IsOnlyCurrent("A") || len(w.db.holder.array.members) != 1 {
		t.Errorf("the record is %+v", w.db.record)
	}
}

func TestChooseActionWithFailedLegs(t *testing.T) {
	a, b := leg{Path: "A", Node: "A", failed: true}, leg{Path: "B", Node: "B", DiskID: 1}
	f := &stepState{record: mirrorOf("A B", "A"), legs: []leg{a}}
	f.array = md.Status{Slots: 2, Members: []md.Member{{Path: "A", State: md.InSync}}}
	if action, _ := chooseAction(f); action != ActionNone {
		t.Errorf("with a failing source: %s", action)
	}
	f = &stepState{record: mirrorOf("A B", "B"), legs: []leg{a, b}}
	if action, id := chooseAction(f); action != ActionRelease || id != b.CopyID {
		t.Errorf("after md has failed the only current copy: %s of %v", action, id)
	}
}

// degradedWorld returns an idle world in which the coordinator's copy is the only current one, and the other is stale
// and cut off.
func degradedWorld(t *testing.T) (w *world, source, stale *disk) {
	w = calmWorld(t)
	w.quiet = true
	source = w.db.holder.node.disk
	copies := w.db.record.Copies
	other := slices.IndexFunc(copies, func(c records.MirrorCopy) bool { return c.Node != source.node.name })
	stale = w.node(copies[other].Node).disk
	stale.node.cutOff = true
	w.resetConnection(stale.node)
	w.run(50*tickTime, nil)
	if !w.db.record.IsOnlyCurrent(source.node.name) {
		t.Fatalf("the record is %+v: %s", w.db.record, w.failure)
	}
	return w, source, stale
}

func TestAStaleCopyOutlastsADeadSource(t *testing.T) {
	w, source, stale := degradedWorld(t)
	source.destroyed = true
	stale.node.cutOff = false
	w.run(50*tickTime, nil)
	if !stale.durable.superblock().InSync || w.failure != "" {
		t.Errorf("the stale copy says %+v: %s", stale.durable.superblock(), w.failure)
	}
}

func TestAnAbandonedResyncIsReportedAndNotRepeated(t *testing.T) {
	w, source, stale := degradedWorld(t)
	holder := w.db.holder
	w.logSize = 1
	source.rotten = 0b11
	m := cloneRecord(w.db.record)
	markFull(&m)
	w.put(m)
	stale.node.cutOff = false
	w.run(100*tickTime, nil)
	if !holder.alert || holder.dead || w.counts["full recovery"] != 1 || w.failure != "" {
		t.Fatalf("alert: %v, %v: %s", holder.alert, w.counts, w.failure)
	}
	source.rotten = 0
	w.move(nil)
	w.run(patience, func() bool { return holder.dead })
	w.awaitRedundancy(t)
}

func TestAnUnserializedArrayEndsTheTerm(t *testing.T) {
	w, _, stale := degradedWorld(t)
	holder := w.db.holder
	holder.array.renewalFails = true
	stale.node.cutOff = false
	if !w.run(patience, func() bool { return holder.dead }) || !holder.array.unserialized {
		t.Fatalf("the term goes on: %s", w.failure)
	}
	w.awaitRedundancy(t)
}

func TestARefusedGrowLeavesNoTrace(t *testing.T) {
	w := calmWorld(t)
	var err error
	w.command(func(c *Coordinator) { err = c.Grow(t.Context(), 1<<40) })
	w.run(20*tickTime, nil)
	if api.CodeOf(err) != api.Refused || w.db.record.GrowingTo != 0 {
		t.Errorf("the record is %+v: %v", w.db.record, err)
	}
}
