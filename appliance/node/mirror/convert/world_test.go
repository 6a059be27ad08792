package convert

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
)

// world is a mirror of 0.8 that is being converted.
type world struct {
	t      *testing.T
	origin recording
	old    records.Mirror
	fuse   *fuse
	db     *testStore
	disks  map[string]*testDisk
}

// newWorld loads a recording. Each letter of current is a node.
func newWorld(t *testing.T, name, current string) *world {
	r := load(t, name)
	m := recordOf(t, r, firstDiskSize, strings.Split(current, "")...)
	if r.Disks[0].Size == r.Disks[1].Size && r.Disks[0].Size > firstDiskSize {
		m.GrowingTo = drbdmeta.DataSize(r.Disks[0].Size) // the grow has recorded nothing else yet
	}
	return worldOf(t, r, m)
}

func worldOf(t *testing.T, r recording, m records.Mirror) *world {
	w := &world{t: t, origin: r, old: m, fuse: &fuse{}, disks: map[string]*testDisk{}}
	w.db = &testStore{fuse: w.fuse}
	w.db.put(m)
	for i, node := range nodes {
		w.disks[node] = newDisk(r.Disks[i], w.fuse)
	}
	return w
}

func (w *world) inspect(node string) (e Evidence) {
	w.t.Helper()
	m := w.db.get()
	found, err := Inspect(w.disks[node], &m, node)
	must(w.t, err)
	sent, err := json.Marshal(found)
	must(w.t, err)
	must(w.t, json.Unmarshal(sent, &e))
	return e
}

func (w *world) decide(present ...string) error {
	w.t.Helper()
	found := map[string]Evidence{}
	for _, node := range present {
		found[node] = w.inspect(node)
	}
	next, err := Decide(w.db.get(), found, time.Now())
	if err == nil {
		w.db.put(next)
	}
	return err
}

func (w *world) choose(node string) error {
	next, err := Choose(w.db.get(), node, w.inspect(node), time.Now())
	if err == nil {
		w.db.put(next)
	}
	return err
}

// restore does to m what records.Catalog.ForgetCurrentCopies does, and stores it.
func (w *world) restore(m records.Mirror) { w.db.put(m.WithCurrent(time.Time{})) }

func (w *world) copy(node string) error {
	return Copy(w.t.Context(), w.db, volumeID, node, w.disks[node])
}

// interrupt converts a copy up to the given step, and reports whether there was such a step.
func (w *world) interrupt(node string, step int) bool {
	w.t.Helper()
	*w.fuse = fuse{left: step}
	err := w.copy(node)
	interrupted := w.fuse.out
	*w.fuse = fuse{}
	if (err != nil) != interrupted {
		w.t.Fatalf("step %d of node %s: interrupted: %v, error: %v", step, node, interrupted, err)
	}
	return interrupted
}

// finish converts the copies on the given nodes as they become due.
func (w *world) finish(present ...string) {
	w.t.Helper()
	for _, node := range slices.Concat(present, present) {
		if m := w.db.get(); Due(&m, node, present) {
			must(w.t, w.copy(node))
		}
	}
}

func (w *world) superblock(node string) (md.Superblock, error) {
	m := w.db.get()
	return md.ReadSuperblock(w.disks[node], m.Copy(node).DiskSize)
}

func (w *world) hasAllWrites(node string) bool {
	for n := 1; n <= w.origin.Acked; n++ {
		if !bytes.Equal(w.disks[node].block(int64(n)<<16), bytes.Repeat([]byte{byte(n)}, block)) {
			return false
		}
	}
	return true
}

// findAs08 searches for DRBD's superblock as release 0.8 does.
func findAs08(d *testDisk, recorded int64) (found drbdmeta.Metadata, end int64) {
	for _, end := range []int64{d.image.Size, recorded} {
		if m, err := drbdmeta.Read(d, end); err == nil && !m.Retired {
			return m, end
		}
	}
	return found, 0
}

// checkSafe checks what has to hold at every moment. Only the given copies may have the latest events.
func (w *world) checkSafe(sources ...string) {
	w.t.Helper()
	m := w.db.get()
	for i, node := range nodes {
		d, origin, recorded := w.disks[node], w.origin.Disks[i], w.old.Copies[i].DiskSize
		was, wasAt := findAs08(newDisk(origin, nil), recorded)
		if at := d.differs(origin, 0, was.Size); at >= 0 {
			w.t.Fatalf("node %s: the data has changed at %d", node, at)
		}
		_, end := findAs08(d, m.Copy(node).DiskSize)
		at := drbdmeta.SuperblockOffset(end)
		changed := at != drbdmeta.SuperblockOffset(wasAt) || d.differs(origin, drbdmeta.BitmapOffset(wasAt), wasAt) >= 0
		if changed && at >= was.Size { // a superblock that DRBD has left in the data cannot be erased
			w.t.Fatalf("node %s: DRBD would accept a disk whose metadata has changed", node)
		}
		s, err := w.superblock(node)
		if err == nil && s.InSync && !slices.Contains(sources, node) {
			w.checkCovered(nodes[1-i], node)
		}
		if m.Format != "" && m.PendingCopy(node) == nil && (err != nil || !d.isDurable()) {
			w.t.Fatalf("node %s: md may use a copy without durable metadata: %v", node, err)
		}
	}
}

// checkCovered checks that a copy which is no source looks older, and that the source's bitmap has all differences.
func (w *world) checkCovered(source, behind string) {
	w.t.Helper()
	m := w.db.get()
	ahead, err := w.superblock(source)
	must(w.t, err)
	if s, _ := w.superblock(behind); s.Events >= ahead.Events {
		w.t.Fatalf("node %s: a copy that is no source looks current", behind)
	}
	dirty, err := md.ReadDirty(w.disks[source], m.Copy(source).DiskSize)
	must(w.t, err)
	from := int64(0)
	for _, d := range append(dirty, md.Range{Offset: m.Size}) {
		if at := w.disks[source].differs(w.disks[behind].image, from, d.Offset); at >= 0 {
			w.t.Fatalf("the copies differ at %d, and the bitmap has %v", at, dirty)
		}
		from = d.Offset + d.Length
	}
}

// checkDone checks a finished conversion.
func (w *world) checkDone(sources ...string) {
	w.t.Helper()
	w.checkSafe(sources...)
	m := w.db.get()
	if m.Format != records.MirrorFormatMD || m.Conversion != nil || m.GrowingTo != 0 {
		w.t.Fatalf("the conversion has not ended: %s", w.db.stored)
	}
	var all []md.Superblock
	for _, node := range nodes {
		s, err := w.superblock(node)
		must(w.t, err)
		if !s.InSync && slices.Contains(sources, node) || s.Size != m.Size || s.DiskID != m.Copy(node).DiskID ||
			s.Array != md.ArrayOf(volumeID) {
			w.t.Fatalf("node %s has %+v, and the record is %s", node, s, w.db.stored)
		}
		if e := w.inspect(node); !e.Converted {
			w.t.Fatalf("node %s still has DRBD's superblock: %+v", node, e)
		}
		all = append(all, s)
	}
	if all[0].SameStop(all[1]) != (len(sources) == 2) {
		w.t.Fatalf("the sources are %v, and the superblocks %+v", sources, all)
	}
}
