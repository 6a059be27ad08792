package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

const (
	randomSize      = 11 * mib // at first
	randomLeastSize = mib
	randomSnapshots = 6 // at most
)

// randomRun changes one image in every way among snapshots of both formats and power cuts. Reflink snapshots stay
// unfinished until somebody waits for them.
type randomRun struct {
	t         *testing.T
	rng       *rand.Rand
	v         *volume
	local     *localNode // nil while the image is closed
	path      string
	image     []byte
	snapshots map[string][]byte
	taken     int
	history   []string

	reader     *attachedImage // has the snapshot readerName open; may be nil
	readerName string
}

// randomSteps has what a run does, with weights. A step with onSnapshot gets the name of some snapshot.
var randomSteps = []struct {
	weight     int
	do         func(*randomRun)
	onSnapshot func(*randomRun, string)
}{
	{weight: 100, do: (*randomRun).change},
	{weight: 8, do: (*randomRun).changeMuch},
	{weight: 26, do: (*randomRun).takeSnapshot},
	{weight: 10, do: func(r *randomRun) { must(r.t, r.v.AdvanceSnapshots(1+r.rng.IntN(4))) }},
	{weight: 6, do: func(r *randomRun) { r.attempt("clean up", func(protocol.Meta) error { return r.cleanUp() }) }},
	{weight: 6, do: (*randomRun).cutPower},
	{weight: 3, do: (*randomRun).closeImage},
	{weight: 4, do: (*randomRun).changeUnit},
	{weight: 5, do: (*randomRun).resize},
	{weight: 1, do: (*randomRun).rename},
	{weight: 2, do: (*randomRun).defragment},
	{weight: 1, do: (*randomRun).convert},
	{weight: 8, onSnapshot: (*randomRun).deleteSnapshot},
	{weight: 3, onSnapshot: (*randomRun).openReader},
	{weight: 2, onSnapshot: (*randomRun).copySnapshot},
	{weight: 2, onSnapshot: (*randomRun).revert},
	{weight: 1, onSnapshot: (*randomRun).restore},
	{weight: 2, onSnapshot: (*randomRun).checkClone},
	{weight: 6, onSnapshot: (*randomRun).checkMaps},
}

// TestSnapshotsAtRandom checks SnapshotFixed and TargetTells on a real XFS.
func TestSnapshotsAtRandom(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds.List(t, 2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r := &randomRun{t: t, rng: rand.New(rand.NewPCG(seed, 0)), v: earlyVolume(t), path: "a",
				image: make([]byte, randomSize), snapshots: map[string][]byte{}}
			defer func() {
				if t.Failed() {
					t.Log(strings.Join(r.history, "\n"))
				}
			}()
			empty, err := r.v.Space(ctx)
			must(t, err, r.v.Create(ctx, r.v.meta(), r.path, protocol.CreateOptions{Size: randomSize}))
			for range 250 {
				r.step()
			}
			must(t, r.v.AwaitSnapshots(ctx))
			r.deleteAll(empty)
		})
	}
}

func (r *randomRun) names() []string { return slices.Sorted(maps.Keys(r.snapshots)) }

func (r *randomRun) anySnapshot() string { return r.names()[r.rng.IntN(len(r.snapshots))] }

func (r *randomRun) note(format string, args ...any) {
	r.history = append(r.history, fmt.Sprintf(format, args...))
}

func (r *randomRun) step() {
	var round []int
	for i, s := range randomSteps {
		round = append(round, slices.Repeat([]int{i}, s.weight)...)
	}
	switch s := randomSteps[round[r.rng.IntN(len(round))]]; {
	case s.do != nil:
		s.do(r)
	case len(r.snapshots) == 0:
		r.takeSnapshot()
	default:
		s.onSnapshot(r, r.anySnapshot())
	}
}

// attempt runs a change. Sometimes it cuts the power at a crash point, and repeats the change in the next term.
func (r *randomRun) attempt(what string, change func(protocol.Meta) error) {
	r.note("%s", what)
	m := r.v.meta()
	if r.rng.IntN(10) > 0 {
		must(r.t, change(m))
		return
	}
	r.flush()
	v, cut := r.v, 1+r.rng.Int64N(1+r.rng.Int64N(8))
	var steps atomic.Int64
	var cutAt atomic.Value
	v.OnStep(func(step string) {
		if steps.Add(1) == cut {
			cutAt.Store(step)
			_ = v.Shutdown()
		}
	})
	err := change(m)
	v.OnStep(nil)
	r.note("  power cut at step %d (%v): %v", cut, cutAt.Load(), err)
	if steps.Load() < cut {
		must(r.t, err)
	}
	r.remount()
	if err != nil {
		m.Epoch = r.v.Epoch()
		m.Retry = true
		must(r.t, change(m))
	}
}

func (r *randomRun) flush() {
	if r.local != nil {
		must(r.t, r.v.Flush(ctx, r.local.call))
	}
}

func (r *randomRun) remount() {
	unit, format := r.v.unit.Load(), r.v.newFormat.Load()
	r.v = r.v.cutPower(r.t, coordinator.Options{}.FinishingOnDemand()).withUnit(unit).withFormat(format)
	r.local = nil
	r.reader = nil
	r.v.countChained(r.t)
}

func (r *randomRun) cutPower() {
	r.note("power cut")
	r.flush()
	r.remount()
	r.checkImage()
}

func (r *randomRun) openImage() *localNode {
	if r.local == nil {
		r.local = r.v.attachLocal(r.t, r.path)
	}
	return r.local
}

func (r *randomRun) closeImage() {
	if r.local != nil {
		r.note("close the image")
		r.flush()
		must(r.t, r.v.Detach(ctx, r.local.call, r.local.id))
		r.local = nil
	}
}

func (r *randomRun) changeUnit() {
	r.v.withUnit([]int64{4 << 10, 16 << 10, 64 << 10, mib}[r.rng.IntN(4)])
	r.note("unit %d", r.v.unit.Load())
}

// pick returns a short range of the image, aligned to unit. Half of the ranges lie in the first MiB, so that several
// snapshots save the same blocks.
func (r *randomRun) pick(unit int64) layout.Range {
	n, size := (1+r.rng.Int64N(24))*unit, []int64{randomLeastSize, int64(len(r.image))}[r.rng.IntN(2)]
	return layout.Range{Off: r.rng.Int64N((size-n)/unit+1) * unit, Len: n}
}

func (r *randomRun) randomData(n int64) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(r.rng.Uint32()), byte(r.rng.Uint32()), byte(r.rng.Uint32())}).Read(data)
	return data
}

func (r *randomRun) change() {
	at := r.pick([]int64{512, 4096}[r.rng.IntN(2)])
	data := r.randomData(at.Len)
	switch r.rng.IntN(8) {
	case 0:
		r.unmap(r.pick([]int64{512, 32768}[r.rng.IntN(2)]))
	case 1:
		r.copyWithin(r.pick(4096))
	case 2:
		at.Off = int64(len(r.image)) + r.rng.Int64N(10000) - 5000
		r.apply("append", data, at.Off, func(l *localNode) error { return l.v.WriteBytes(ctx, l.call, data, at.Off) })
	case 3:
		r.apply("compare and write", data, at.Off, func(l *localNode) error {
			old := make([]byte, at.Len) // an interrupted try may have changed it
			if err := l.v.Read(ctx, l.call, old, at.Off); err != nil {
				return err
			}
			_, err := l.v.CompareAndWrite(ctx, l.call, old, data, at.Off, false)
			return err
		})
	default:
		r.write(data, at.Off)
	}
}

// changeMuch writes, copies or unmaps up to most of the image.
func (r *randomRun) changeMuch() {
	size := int64(len(r.image)) &^ 511
	n := min(size, []int64{mib, 3 * mib, largeChange}[r.rng.IntN(3)]+512*r.rng.Int64N(16))
	at := layout.Range{Off: r.rng.Int64N((size-n)/512+1) * 512, Len: n}
	switch r.rng.IntN(5) {
	case 0, 1:
		r.unmap(at)
	case 2:
		r.copyWithin(layout.Range{Off: at.Off &^ 4095, Len: min(n, size/4) &^ 4095})
	default:
		r.write(r.randomData(n), at.Off)
	}
}

// apply runs a change that gives the image that data, and reads the range from the snapshot that is open.
func (r *randomRun) apply(what string, data []byte, off int64, change func(*localNode) error) {
	r.openImage()
	r.attempt(fmt.Sprint(what, " ", len(data), " at ", off), func(protocol.Meta) error { return change(r.openImage()) })
	end := int(off) + len(data)
	r.setSize(max(len(r.image), end))
	copy(r.image[off:], data)
	if want := r.snapshots[r.readerName]; r.reader != nil && end <= len(want) {
		r.wantEqual("the open snapshot "+r.readerName, r.reader.read(r.t, off, len(data)), want[off:end])
	}
}

func (r *randomRun) setSize(size int) {
	r.image = append(r.image, make([]byte, max(0, size-len(r.image)))...)[:size]
}

func (r *randomRun) write(data []byte, off int64) {
	r.apply("write", data, off, func(l *localNode) error { return l.do(aligned(data), off, true) })
}

func (r *randomRun) unmap(at layout.Range) {
	r.apply("unmap", make([]byte, at.Len), at.Off, func(l *localNode) error {
		return l.v.Unmap(ctx, l.call, []layout.Range{at})
	})
}

func (r *randomRun) copyWithin(from layout.Range) {
	to := layout.Range{Off: r.rng.Int64N((int64(len(r.image))-from.Len)/4096+1) * 4096, Len: from.Len}
	if !to.Overlaps(from) {
		r.apply(fmt.Sprint("copy from ", from.Off), slices.Clone(r.image[from.Off:from.End()]), to.Off,
			func(l *localNode) error { return l.v.Copy(ctx, l.call, to.Off, l.call, from) })
	}
}

func (r *randomRun) resize() {
	size := []int64{randomLeastSize + r.rng.Int64N(mib), int64(len(r.image)) - r.rng.Int64N(20000), randomSize, randomSize}
	to := max(randomLeastSize, size[r.rng.IntN(len(size))])
	if to < int64(len(r.image)) {
		r.closeImage()
	}
	r.attempt(fmt.Sprint("resize to ", to), func(m protocol.Meta) error { return r.v.Resize(ctx, m, r.path, to, true) })
	r.setSize(int(to))
}

func (r *randomRun) rename() {
	r.closeImage()
	r.closeReader()
	to, id := r.path+"a", r.v.idOf(r.t, r.path)
	r.attempt("rename", func(m protocol.Meta) error {
		m.Image = id
		return r.v.Rename(ctx, m, r.path, to)
	})
	r.path = to
}

func (r *randomRun) defragment() {
	r.attempt("defragment", func(protocol.Meta) error {
		_, err := r.v.Parts().Defragmenter.DefragmentShared(ctx, "n1", r.path, noProgress)
		return err
	})
}

func (r *randomRun) cleanUp() error { return r.v.AwaitChainCleanup(ctx) }

func (r *randomRun) convert() {
	r.closeReader()
	r.attempt("convert", func(protocol.Meta) error { return r.v.convertToReflinks() })
	if left := r.v.countChained(r.t); left > 0 || r.v.Parts().Snapshots.HasChains() {
		r.t.Fatalf("the conversion has left %d snapshots; chains: %t", left, r.v.Parts().Snapshots.HasChains())
	}
}

// prepareSnapshot makes room for a snapshot, chooses its format, and returns its name.
func (r *randomRun) prepareSnapshot() string {
	if len(r.snapshots) >= randomSnapshots {
		r.deleteSnapshot(r.anySnapshot())
	}
	r.v.withFormat(r.rng.IntN(3) > 0)
	r.taken++
	return fmt.Sprint("s", r.taken)
}

func (r *randomRun) takeSnapshot() {
	name := r.prepareSnapshot()
	r.attempt(fmt.Sprint("snapshot ", name, ", copy-before-write: ", r.v.newFormat.Load()), func(m protocol.Meta) error {
		_, err := r.v.Snapshot(ctx, m, name, []string{r.path})
		return err
	})
	r.snapshots[name] = slices.Clone(r.image)
}

func (r *randomRun) copySnapshot(from string) {
	name := r.prepareSnapshot()
	if content, exists := r.snapshots[from]; exists {
		r.attempt("copy "+from+" to "+name, func(m protocol.Meta) error {
			return r.v.Parts().Snapshots.CopySnapshot(ctx, m, from, name)
		})
		r.snapshots[name] = content
	}
}

func (r *randomRun) deleteSnapshot(name string) {
	if name == r.readerName {
		r.closeReader()
	}
	r.check(name)
	r.attempt("delete "+name, func(m protocol.Meta) error { return r.v.DeleteSnapshot(ctx, m, name, "") })
	delete(r.snapshots, name)
}

func (r *randomRun) revert(name string) {
	r.closeImage()
	r.checkImage()
	r.attempt("revert to "+name, func(m protocol.Meta) error { return r.v.Revert(ctx, m, name, r.path) })
	r.image = slices.Clone(r.snapshots[name])
}

// restore deletes the image, and makes it anew from a snapshot.
func (r *randomRun) restore(name string) {
	r.closeImage()
	r.checkImage()
	r.attempt("delete the image", func(m protocol.Meta) error { return r.v.Delete(ctx, m, r.path) })
	must(r.t, r.cleanUp())
	r.attempt("restore "+name, func(m protocol.Meta) error { return r.v.CloneSnapshot(ctx, m, name, r.path, r.path) })
	r.image = slices.Clone(r.snapshots[name])
}

// openReader keeps a snapshot open while the image and the other snapshots change.
func (r *randomRun) openReader(name string) {
	r.closeReader()
	r.note("open %s", name)
	r.reader = r.v.attach(r.t, protocol.SnapshotPath(name, r.path))
	r.readerName = name
}

func (r *randomRun) closeReader() {
	if r.reader != nil {
		r.note("close %s", r.readerName)
		want := r.snapshots[r.readerName]
		r.wantEqual("the open snapshot "+r.readerName, r.reader.read(r.t, 0, len(want)), want)
		must(r.t, r.v.Detach(ctx, r.reader.call, r.reader.id))
		r.reader = nil
	}
}

// deleteAll checks and deletes the image and its snapshots, after which the volume must have its space back.
func (r *randomRun) deleteAll(empty protocol.Space) {
	r.closeImage()
	r.checkImage()
	must(r.t, r.v.Delete(ctx, r.v.meta(), r.path))
	for len(r.snapshots) > 0 {
		r.deleteSnapshot(r.anySnapshot())
	}
	must(r.t, r.cleanUp())
	if r.v.RemainingChains() > 0 {
		r.t.Error("a chain has outlived its snapshots")
	}
	const slack = mib / 2 // for inodes and folders
	eventually.NoError(r.t, "the space of the deleted files", func() error {
		now, err := r.v.Space(ctx)
		if err == nil && now.Free < empty.Free-slack {
			err = fmt.Errorf("%d bytes are free, not %d", now.Free, empty.Free)
		}
		return errors.Join(err, r.v.AwaitDeletions())
	})
}

func (r *randomRun) wantEqual(what string, got, want []byte) {
	r.t.Helper()
	if bytes.Equal(got, want) {
		return
	}
	first := 0
	for first < min(len(got), len(want)) && got[first] == want[first] {
		first++
	}
	r.t.Fatalf("%s has %d bytes, and should have %d; from byte %d on it has %.8x, not %.8x",
		what, len(got), len(want), first, got[first:], want[first:])
}

func (r *randomRun) checkImage() { r.wantEqual("the image", r.v.readWhole(r.t, r.path), r.image) }

func (r *randomRun) check(name string) {
	r.wantEqual("snapshot "+name, r.v.readWhole(r.t, protocol.SnapshotPath(name, r.path)), r.snapshots[name])
}

// checkClone also overwrites a part of the clone, which must reach neither the image nor a snapshot.
func (r *randomRun) checkClone(name string) {
	r.attempt("clone "+name, func(m protocol.Meta) error { return r.v.CloneSnapshot(ctx, m, name, r.path, "clone") })
	r.wantEqual("the clone of "+name, r.v.readWhole(r.t, "clone"), r.snapshots[name])
	r.v.writeAndClose(r.t, r.v.attach(r.t, "clone"), randomLeastSize, 1)
	must(r.t, r.v.Delete(ctx, r.v.meta(), "clone"))
}

// checkMaps copies a snapshot as backups, replicas and moves do: by the maps alone. The base may be newer.
func (r *randomRun) checkMaps(name string) {
	baseName := r.anySnapshot()
	r.note("map %s since %s", name, baseName)
	content, base := r.snapshots[name], r.snapshots[baseName]
	file, baseFile := protocol.Snapshot{Name: name, Path: r.path}, protocol.Snapshot{Name: baseName, Path: r.path}

	m, err := r.v.Parts().Comparer.MapSnapshot(ctx, file, baseFile)
	must(r.t, err)
	r.wantEqual("a full copy by MapSnapshot", copyByMap(nil, content, m.Data, m.Data), content)
	r.wantEqual("an increment by MapSnapshot", copyByMap(base, content, m.Changes, m.Data), content)
	for _, c := range m.Changes {
		if old := bytesIn(base, c.Range); c.New && bytes.Count(old, []byte{0}) != len(old) {
			r.t.Fatalf("%v counts as new, but %s has data there", c, baseName)
		}
	}

	const unit = 64 << 10
	m, err = r.v.Parts().Comparer.MapAroundChanges(ctx, file, baseFile, unit)
	must(r.t, err)
	for i, c := range m.Changes {
		m.Changes[i].Range = c.Align(unit)
	}
	r.wantEqual("an increment by MapAroundChanges", copyByMap(base, content, m.Changes, m.Data), content)

	m, err = r.v.Parts().Comparer.MapChanges(ctx, file, baseFile)
	must(r.t, err)
	r.wantEqual("an increment by MapChanges", copyByMap(base, content, m.Changes, m.Data), content)

	ref := r.snapshotRef(name)
	m, err = r.v.Parts().Comparer.Compare(ctx, coordinator.FileRef{Path: r.path, ID: r.v.idOf(r.t, r.path)}, ref)
	must(r.t, err)
	r.wantEqual("the image by Compare", copyByMap(content, r.image, m.Changes, m.Data), r.image)

	found, err := r.v.Parts().Comparer.FindData(ctx, ref, ranges(0, int64(len(content))))
	must(r.t, err)
	r.wantEqual("a full copy by FindData", copyRanges(content, found), content)
	r.wantEqual("a full copy by Mapped", copyRanges(content, r.mappedRanges(ref.Path)), content)
}

func (r *randomRun) snapshotRef(name string) coordinator.FileRef {
	all, err := r.v.SnapshotEntries(ctx)
	must(r.t, err)
	i := slices.IndexFunc(all, func(s protocol.Snapshot) bool { return s.Name == name })
	if i < 0 || len(all) != len(r.snapshots) || all[i].Size != int64(len(r.snapshots[name])) {
		r.t.Fatalf("the snapshots %v are listed as %+v", r.names(), all)
	}
	return coordinator.FileRef{Path: protocol.SnapshotPath(name, r.path), ID: all[i].ID}
}

func (r *randomRun) mappedRanges(path string) (all []layout.Range) {
	o := r.v.attach(r.t, path)
	for off := int64(0); off < o.view.Size; {
		mapped, n, err := r.v.Mapped(ctx, o.call, off)
		if err != nil || n <= 0 {
			r.t.Fatalf("the state at %d of %s lasts for %d bytes: %v", off, path, n, err)
		}
		if mapped {
			all = append(all, layout.Range{Off: off, Len: n})
		}
		off += n
	}
	must(r.t, r.v.Detach(ctx, o.call, o.id))
	return all
}

// bytesIn returns the part of r that p has.
func bytesIn(p []byte, r layout.Range) []byte {
	return p[min(r.Off, int64(len(p))):min(r.End(), int64(len(p)))]
}

// copyRanges returns content with zeroes outside of the ranges.
func copyRanges(content []byte, all []layout.Range) []byte {
	result := make([]byte, len(content))
	for _, r := range all {
		copy(bytesIn(result, r), bytesIn(content, r))
	}
	return result
}

// copyByMap returns base with the size of content. Within changes it has content where data says so, and zeroes.
func copyByMap(base, content []byte, changes, data []coordinator.Change) []byte {
	result := make([]byte, len(content))
	copy(result, base)
	for _, c := range changes {
		clear(bytesIn(result, c.Range))
		for _, d := range data {
			if both := d.Intersect(c.Range); both.Len > 0 {
				copy(bytesIn(result, both), bytesIn(content, both))
			}
		}
	}
	return result
}
