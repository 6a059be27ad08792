package convert

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
)

// decisions has what becomes of each recording. A result is the sources, "wait" or "ask". current is in the record:
// both copies if the record lagged behind, and none after a restore or an eject.
var decisions = []struct{ recording, current, withBoth, withA, withB string }{
	{"clean", "ab", "ab", "wait", "wait"},
	{"clean", "", "ab", "wait", "wait"},
	{"clean", "b", "b", "wait", "b"},
	{"crashed", "ab", "a", "wait", "wait"},
	{"crashed", "", "a", "wait", "wait"},
	{"crashed", "a", "a", "wait", "wait"}, // as just after a resync
	{"crashed", "b", "b", "wait", "b"},    // b was about to take over
	{"crashed-idle", "ab", "a", "wait", "wait"},
	{"restarted", "ab", "a", "wait", "wait"},
	{"restarted", "a", "a", "wait", "wait"},
	{"degraded", "a", "a", "a", "wait"},
	{"degraded", "", "a", "wait", "wait"},
	{"degraded-crashed", "a", "a", "a", "wait"},
	{"degraded-crashed", "", "a", "wait", "wait"},
	{"outdated", "a", "a", "a", "wait"},
	{"outdated", "b", "ask", "wait", "ask"},
	{"peer-disk-failed", "ab", "a", "wait", "wait"},
	{"peer-disk-failed", "a", "a", "a", "wait"},
	{"own-disk-failed", "ab", "b", "wait", "wait"},
	{"own-disk-failed", "b", "b", "wait", "b"},
	{"own-disk-failed", "a", "ask", "wait", "wait"},
	{"resyncing", "a", "a", "a", "wait"},
	{"resyncing", "", "a", "wait", "wait"},
	{"resyncing", "b", "ask", "wait", "ask"},
	{"resynced", "ab", "ab", "wait", "wait"},
	{"resynced", "a", "a", "a", "wait"},
	{"new-disk", "a", "a", "a", "wait"},
	{"new-disk", "", "a", "wait", "wait"},
	{"first-resync", "a", "a", "a", "wait"},
	{"first-resync", "", "a", "wait", "wait"},
	{"taken-over", "b", "b", "wait", "b"},
	{"taken-over", "", "b", "wait", "wait"},
	{"split-brain", "b", "b", "wait", "b"},
	{"split-brain", "", "ask", "wait", "wait"},
	{"different", "ab", "a", "wait", "wait"},
	{"enlarged", "ab", "ab", "wait", "wait"},
	{"growing", "ab", "a", "wait", "wait"},
	{"growing", "a", "a", "a", "wait"},
	{"grown", "ab", "ab", "wait", "wait"},
	{"half-grown", "a", "a", "a", "wait"},
	{"half-grown", "", "a", "wait", "wait"},
}

func (w *world) outcome(err error) string {
	switch {
	case errors.Is(err, ErrCopyNeeded):
		return "wait"
	case errors.Is(err, ErrUndecided):
		return "ask"
	}
	must(w.t, err)
	return strings.Join(w.db.get().Current, "")
}

func TestSourceHasEveryAcknowledgedWrite(t *testing.T) {
	for _, d := range decisions {
		for present, want := range map[string]string{"ab": d.withBoth, "a": d.withA, "b": d.withB} {
			t.Run(d.recording+"/current="+d.current+"/present="+present, func(t *testing.T) {
				w := newWorld(t, d.recording, d.current)
				err := w.decide(strings.Split(present, "")...)
				if got := w.outcome(err); got != want {
					t.Fatalf("got %s (%v), want %s\n%+v\n%+v", got, err, want, w.inspect("a"), w.inspect("b"))
				}
				if err != nil {
					return
				}
				sources := w.db.get().Current
				w.finish(strings.Split(present, "")...)
				w.checkSafe(sources...)
				w.finish(nodes...) // the absent copy returns
				w.checkDone(sources...)
				size := w.db.get().Size
				for _, node := range sources {
					if !w.hasAllWrites(node) {
						t.Errorf("the source %s lacks writes", node)
					}
					was, _ := findAs08(newDisk(w.origin.Disks[slices.Index(nodes, node)], nil), firstDiskSize)
					if size < was.Size || size >= was.Size+1<<20 {
						t.Errorf("the array has %d bytes, and its source had %d", size, was.Size)
					}
				}
				if len(sources) == 2 && w.disks["a"].differs(w.disks["b"].image, 0, size) >= 0 {
					t.Error("the resync of different copies is skipped")
				}
			})
		}
	}
}

func TestFullResyncOnlyIfDRBDsBitmapMayLackAWrite(t *testing.T) {
	for name, full := range map[string]bool{
		"degraded": false, "degraded-crashed": true, "crashed": true, "resyncing": true, "half-grown": true,
		"new-disk": true, "peer-disk-failed": true,
	} {
		w := newWorld(t, name, "a")
		must(t, w.decide(nodes...))
		w.finish(nodes...)
		m := w.db.get()
		b, err := w.superblock("b")
		if err != nil || m.Copy("b").FullResync != full || b.InSync == full {
			t.Errorf("%s: the record is %s, and the stale copy has %+v: %v", name, w.db.stored, b, err)
		}
	}
}

func TestUnreadableBitmapMarksEverything(t *testing.T) {
	w := newWorld(t, "degraded", "a")
	must(t, w.decide(nodes...))
	w.disks["a"].bad[drbdmeta.BitmapOffset(firstDiskSize)] = true
	must(t, w.copy("a"))
	dirty, err := md.ReadDirty(w.disks["a"], firstDiskSize)
	if err != nil || !slices.Equal(dirty, []md.Range{{Length: w.db.get().Size}}) {
		t.Errorf("the bitmap has %v: %v", dirty, err)
	}
}

func TestRecordThatRelease08HasRewritten(t *testing.T) {
	w := newWorld(t, "degraded", "a")
	if _, repaired := Repair(w.old, "a", w.inspect("a")); repaired {
		t.Error("a copy with DRBD's metadata counts as converted")
	}
	must(t, w.decide(nodes...))
	w.finish("a")
	for _, current := range [][]string{nil, {"b"}, nodes} {
		if _, repaired := Repair(w.old.WithCurrent(time.Time{}, current...), "a", w.inspect("a")); repaired {
			t.Errorf("the converted copy is trusted, although %v are current", current)
		}
	}
	m, repaired := Repair(w.old, "a", w.inspect("a"))
	if !repaired || m.PendingCopy("a") != nil || !m.Copy("b").FullResync {
		t.Fatalf("the record is %+v", m)
	}
	w.db.put(m)
	w.finish(nodes...)
	w.checkDone("a")
}

func TestEjectedCopyThatWasMountedIsNotEqual(t *testing.T) {
	w := newWorld(t, "clean", "")
	w.disks["b"].Blocks[0] = []byte("XFSB")
	if got := w.outcome(w.decide(nodes...)); got != "ask" {
		t.Errorf("got %s", got)
	}
}

// The part that md adds to reach whole MiB has never been mirrored.
func TestCopiesSmallerThanTheArrayAreNotEqual(t *testing.T) {
	w := newWorld(t, "enlarged", "ab")
	w.disks["b"].image.Size = w.disks["a"].image.Size
	w.old.Size += block
	w.db.put(w.old)
	if got := w.outcome(w.decide(nodes...)); len(got) != 1 || w.db.get().Size != firstDiskSize {
		t.Errorf("got %s, and the record %s", got, w.db.stored)
	}
}

func TestSingleCopy(t *testing.T) {
	for current, want := range map[string]string{"a": "a", "": "ask"} {
		w := newWorld(t, "crashed", current)
		w.old.Copies = w.old.Copies[:1]
		w.db.put(w.old)
		if got := w.outcome(w.decide("a")); got != want {
			t.Errorf("current %q: got %s, want %s", current, got, want)
		}
	}
}

func TestUnreadableMetadataOnlyCostsAResync(t *testing.T) {
	for _, at := range []int64{0, drbdmeta.BitmapOffset(firstDiskSize)} {
		w := newWorld(t, "clean", "ab")
		w.disks["a"].bad[at] = true
		if got := w.outcome(w.decide(nodes...)); got != "b" {
			t.Errorf("with an unreadable sector at %d: got %s", at, got)
		}
	}
}

func TestOtherDisksAreLeftAlone(t *testing.T) {
	w := newWorld(t, "degraded", "a")
	must(t, w.decide("a"))
	w.interrupt("a", 2) // the record has the fingerprint
	if m := w.db.get(); m.PendingCopy("a").Fingerprint == "" {
		t.Fatal("there is no fingerprint yet")
	}
	blank := image{firstDiskSize, map[int64][]byte{}}
	for name, other := range map[string]image{
		"the peer's": w.origin.Disks[1], "blank": blank, "tiny": {block, blank.Blocks}, "empty": {0, blank.Blocks},
	} {
		w.disks["a"] = newDisk(other, w.fuse)
		if err := w.copy("a"); !errors.Is(err, ErrNotTheCopy) || w.disks["a"].differs(other, 0, other.Size) >= 0 {
			t.Errorf("%s disk: %v", name, err)
		}
	}
}

func TestOutdatedSuperblockDoesNotReplaceAnUnreadableOne(t *testing.T) {
	w := newWorld(t, "half-grown", "a")
	d := w.disks["a"]
	d.bad[drbdmeta.SuperblockOffset(d.image.Size)] = true
	if e, err := Inspect(d, &w.old, "a"); err == nil {
		t.Errorf("found %+v", e)
	}
}

func TestOutdatedSuperblockIsErased(t *testing.T) {
	w := newWorld(t, "enlarged", "ab")
	d := w.disks["a"]
	for at := drbdmeta.LogOffset(firstDiskSize); at < firstDiskSize; at += block { // an interrupted move
		d.Blocks[at+d.image.Size-firstDiskSize] = d.Blocks[at]
	}
	must(t, w.decide(nodes...))
	w.finish(nodes...)
	if found, end := findAs08(d, firstDiskSize); end != 0 {
		t.Errorf("a restored database would lead 0.8 to %+v", found)
	}
}

func TestDiskWithoutRoomIsLeftAlone(t *testing.T) {
	w := newWorld(t, "half-grown", "a")
	w.disks["b"].image.Size = firstDiskSize
	must(t, w.decide(nodes...))
	must(t, w.copy("a"))
	if err := w.copy("b"); err == nil || w.disks["b"].differs(w.origin.Disks[1], 0, firstDiskSize) >= 0 {
		t.Errorf("the disk has changed: %v", err)
	}
	if err := w.choose("b"); err == nil {
		t.Error("a copy without room can be chosen")
	}
}

func TestStaleCopyCanBeChosenUntilItsSourceWorks(t *testing.T) {
	for step := 1; ; step++ {
		w := newWorld(t, "degraded", "a")
		must(t, w.decide("a"))
		interrupted := w.interrupt("a", step)
		w.finish("b") // a is lost, and b returns
		if w.disks["b"].differs(w.origin.Disks[1], 0, firstDiskSize) >= 0 {
			t.Fatal("the stale copy was converted without a source")
		}
		must(t, w.choose("b"))
		w.finish("b")
		w.finish(nodes...)
		m := w.db.get()
		a, errA := w.superblock("a")
		b, errB := w.superblock("b")
		must(t, errors.Join(errA, errB))
		if !m.IsOnlyCurrent("b") || !m.Copy("a").FullResync || m.Conversion != nil || !b.InSync || a.SameStop(b) {
			t.Fatalf("step %d: the record is %s, and the superblocks %+v and %+v", step, w.db.stored, a, b)
		}
		if !interrupted {
			return
		}
	}
}

func TestIncompleteCopyCannotBeChosen(t *testing.T) {
	for _, name := range []string{"resyncing", "first-resync", "new-disk"} {
		if err := newWorld(t, name, "a").choose("b"); !errors.Is(err, ErrIncomplete) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Each record that the conversion has ever stored is restored after md has used the copies.
func TestRestoredDatabaseDoesNotFormatAgain(t *testing.T) {
	for step := 0; ; step++ {
		w := newWorld(t, "enlarged", "ab")
		saved, interrupted := w.old, true
		must(t, w.decide(nodes...))
		if step > 0 {
			interrupted = w.interrupt("a", step)
			saved = w.db.get()
		}
		w.finish(nodes...)
		d := w.disks["a"]
		d.Blocks[md.LegSize(d.image.Size)-3*block] = bytes.Repeat([]byte{1}, block) // the end of md's bitmap
		used := newDisk(d.image, nil).image

		w.restore(saved)
		if saved.Format == "" {
			if got := w.outcome(w.decide("a")); got != "wait" {
				t.Fatalf("with one converted copy: %s", got)
			}
			must(t, w.decide(nodes...))
		}
		w.finish(nodes...)
		w.checkDone(nodes...)
		if at := d.differs(used, 0, used.Size); at >= 0 || len(w.db.get().Current) > 0 {
			t.Fatalf("step %d: the disk has changed at %d, and the record is %s", step, at, w.db.stored)
		}
		if !interrupted {
			return
		}
	}
}

func TestMetadataFitsAtEverySize(t *testing.T) {
	check := func(size int64) {
		if data := drbdmeta.DataSize(size); data > 0 &&
			(md.Room(size) < data || md.LegSize(size) > drbdmeta.SuperblockOffset(size)) {
			t.Fatalf("a disk of %d bytes had %d for data, and has %d", size, data, md.Room(size))
		}
	}
	// Both layouts repeat with each MiB, apart from DRBD's bitmap, which only grows.
	for base := int64(1 << 20); base <= 1<<50; base *= 2 {
		for size := base - 1<<20; size <= base+2<<20; size += 512 {
			check(size)
		}
	}
}
