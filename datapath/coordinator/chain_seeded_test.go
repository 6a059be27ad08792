package coordinator_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

// chainHistory changes one image at random, and remembers the content of each snapshot.
type chainHistory struct {
	*testing.T
	v       *chainVolume
	rng     *rand.Rand
	image   *attachedImage
	content []byte
	names   []string
	kept    map[string][]byte
	taken   int

	views   map[string]*chain.View // stay open through the changes, so that their indexes age
	readRNG *rand.Rand
}

// Snapshots of both formats keep their content, and comparisons miss no change, through all that can happen to an image.
func TestChainHistories(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds.List(t, 4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := &chainHistory{T: t, v: newChainVolume(t), rng: rand.New(rand.NewPCG(seed, 48)), kept: map[string][]byte{}}
			h.views, h.readRNG = map[string]*chain.View{}, rand.New(rand.NewPCG(seed, 49))
			defer h.closeViews()
			h.content = make([]byte, 3*mib)
			h.image = h.v.image(t, "a", 3*mib)
			steps := []func(){
				h.write, h.write, h.write, h.write, h.write, h.write, h.unmap, h.copyRange, h.snapshot, h.snapshot, h.delete,
				h.resize, h.compare, h.compare, h.rare, h.forget,
			}
			for range 200 {
				steps[h.rng.IntN(len(steps))]()
				h.readViews()
			}
			h.verify()
			h.closeViews()
			h.v.reflink.Store(true)
			mustSucceed(t, h.v.Parts().Snapshots.ConvertSnapshots(ctx, nil))
			for _, name := range h.names {
				wantBytes(t, "the file of "+name, h.v.plainFile(t, protocol.SnapshotPath(name, "a")), h.kept[name])
			}
			if h.v.Parts().Snapshots.HasChains() {
				t.Error("chains are left after the conversion")
			}
		})
	}
}

func (h *chainHistory) someRange(align int64) layout.Range {
	size := int64(len(h.content))
	off := h.rng.Int64N(size)
	r := layout.Range{Off: off, Len: 1 + h.rng.Int64N(1<<(9+h.rng.IntN(12)))}.Align(align)
	return r.Intersect(layout.Range{Len: size})
}

func (h *chainHistory) write() {
	r := h.someRange([]int64{1, 512, 4096, 4096}[h.rng.IntN(4)])
	if h.rng.IntN(10) == 0 && len(h.content) < 6*mib {
		r.Off = int64(len(h.content)) + h.rng.Int64N(100_000)
		h.content = append(h.content, make([]byte, r.End()-int64(len(h.content)))...)
	}
	p := pattern(int(r.Len), byte(h.rng.Uint32()))
	copy(h.content[r.Off:], p)
	if (r.Off|r.Len)%512 == 0 && r.End() < int64(len(h.content)) {
		h.image.write(h, p, r.Off)
	} else {
		mustSucceed(h, h.v.WriteBytes(ctx, h.image.call, p, r.Off))
	}
}

func (h *chainHistory) forget() { h.v.ForgetLayout(h.image.call, h.someRange(1)) }

func (h *chainHistory) unmap() {
	r := h.someRange(512)
	mustSucceed(h, h.v.Unmap(ctx, h.image.call, []layout.Range{r}))
	clear(h.content[r.Off:r.End()])
}

func (h *chainHistory) copyRange() {
	r, to := h.someRange(4096), h.someRange(4096)
	to.Len = r.Len
	if r.Len%4096 == 0 && to.End() <= int64(len(h.content)) && !r.Overlaps(to) {
		mustSucceed(h, h.v.Copy(ctx, h.image.call, to.Off, h.image.call, r))
		copy(h.content[to.Off:to.End()], h.content[r.Off:])
	}
}

func (h *chainHistory) newName(content []byte) string {
	h.taken++
	name := fmt.Sprint("s", h.taken)
	h.names = append(h.names, name)
	h.kept[name] = slices.Clone(content)
	return name
}

func (h *chainHistory) snapshot() {
	if len(h.names) == 6 {
		h.delete()
	}
	h.v.reflink.Store(h.rng.IntN(6) == 0)
	h.v.takeSnapshot(h, h.newName(h.content), "a")
}

func (h *chainHistory) someSnapshot() string {
	if len(h.names) == 0 {
		h.snapshot()
	}
	return h.names[h.rng.IntN(len(h.names))]
}

func (h *chainHistory) delete() {
	name := h.someSnapshot()
	h.views[name].Close()
	delete(h.views, name)
	h.v.dropSnapshot(h, name)
	h.names = slices.DeleteFunc(h.names, func(other string) bool { return other == name })
	h.verify()
}

func (h *chainHistory) whileClosed(fn func()) {
	h.v.detach(h, h.image)
	fn()
	h.image = h.v.attach(h, "a")
}

func (h *chainHistory) resize() {
	size := mib + h.rng.IntN(4*mib)
	resize := func() { mustSucceed(h, h.v.Resize(ctx, h.v.meta(), "a", int64(size), true)) }
	if size < len(h.content) || h.rng.IntN(2) == 0 {
		h.whileClosed(resize)
	} else {
		resize()
	}
	h.content = append(h.content[:min(size, len(h.content))], make([]byte, max(0, size-len(h.content)))...)
}

func (h *chainHistory) rare() {
	switch name := h.someSnapshot(); h.rng.IntN(5) {
	case 0:
		h.whileClosed(func() { mustSucceed(h, h.v.Revert(ctx, h.v.meta(), name, "a")) })
		h.content = slices.Clone(h.kept[name])
	case 1:
		h.closeViews()
		h.whileClosed(func() { h.v.nextTerm(h) })
	case 2:
		mustSucceed(h, h.v.Parts().Snapshots.CopySnapshot(ctx, h.v.meta(), name, h.newName(h.kept[name])))
	case 3:
		wantBytes(h, "a clone of "+name, h.v.content(h, name, "a", len(h.kept[name])), h.kept[name])
	case 4:
		_, err := h.v.Parts().Defragmenter.DefragmentShared(ctx, "n1", "a", func(coordinator.DefragmentProgress) {})
		mustSucceed(h, err)
	}
}

func (h *chainHistory) verify() {
	wantBytes(h, "the image", h.image.read(h, 0, len(h.content)), h.content)
	for _, name := range h.names {
		h.v.wantSnapshot(h, name, h.kept[name])
	}
}

func (h *chainHistory) closeViews() {
	for _, view := range h.views {
		view.Close()
	}
	clear(h.views)
}

// readViews reads some snapshots, first as a lane does and then by the blocking call. The others fall behind.
func (h *chainHistory) readViews() {
	for _, name := range h.names {
		if h.readRNG.IntN(3) > 0 {
			continue
		}
		if h.views[name] == nil {
			view, err := h.v.OpenView(protocol.SnapshotPath(name, "a"))
			mustSucceed(h, err)
			h.views[name] = view
		}
		view, want := h.views[name], h.kept[name]
		if view == nil { // a reflink snapshot
			continue
		}
		blocks := len(want) / fsBlock
		for range 16 {
			off := h.readRNG.IntN(blocks) * fsBlock
			if got := readLocated(h, view, int64(off)); got != nil {
				wantBytes(h, "a located block of "+name, got, want[off:][:fsBlock])
			}
		}
		first := h.readRNG.IntN(blocks)
		got := filesystem.AlignedBuffer(min(blocks-first, 1<<h.readRNG.IntN(11)) * fsBlock)
		mustSucceed(h, view.ReadAt(ctx, got, int64(first)*fsBlock))
		wantBytes(h, "the open snapshot "+name, got, want[first*fsBlock:][:len(got)])
	}
}

// readLocated returns the block at off, or nil if a lane would leave it to the blocking call.
func readLocated(t testing.TB, view *chain.View, off int64) []byte {
	source, ok := view.Locate(layout.Range{Off: off, Len: fsBlock})
	if !ok {
		return nil
	}
	block := filesystem.AlignedBuffer(fsBlock)
	if f := source.File(); f != nil {
		mustSucceed(t, filesystem.ReadPadded(f, block, off))
	}
	if !source.Confirm() {
		block = nil
	}
	if !source.TryRelease() {
		source.Release()
	}
	return block
}

// compare rebuilds one version from another, as a replica and a backup do.
func (h *chainHistory) compare() {
	base, image := h.v.listed(h, h.someSnapshot()), h.v.listed(h, h.someSnapshot())
	m, err := h.v.Parts().Comparer.MapChanges(ctx, image, base)
	mustSucceed(h, err)
	h.wantRebuilt(m, 1, h.kept[base.Name], h.kept[image.Name])

	if base.Size == image.Size {
		m, err = h.v.Parts().Comparer.MapAroundChanges(ctx, image, base, 256<<10)
		mustSucceed(h, err)
		h.wantRebuilt(m, 256<<10, h.kept[base.Name], h.kept[image.Name])
	}

	m, err = h.v.Parts().Comparer.MapSnapshot(ctx, image, base)
	mustSucceed(h, err)
	m.Changes = m.Data
	h.wantRebuilt(m, 1, nil, h.kept[image.Name])

	baseFile := coordinator.FileRef{Path: protocol.SnapshotPath(base.Name, "a"), ID: base.ID}
	m, err = h.v.Parts().Comparer.Compare(ctx, coordinator.FileRef{Path: "a", ID: h.image.call.Image}, baseFile)
	mustSucceed(h, err)
	h.wantRebuilt(m, 1, h.kept[base.Name], h.content)

	found, err := h.v.Parts().Comparer.FindData(ctx, baseFile, []layout.Range{{Len: base.Size}})
	mustSucceed(h, err)
	rest := slices.Clone(h.kept[base.Name])
	for _, r := range found {
		clear(rest[r.Off:r.End()])
	}
	if !bytes.Equal(rest, make([]byte, len(rest))) {
		h.Fatalf("FindData misses data of %s: %v", base.Name, found)
	}
}

// wantRebuilt clears the units with a change in a copy of before, copies the data in those units, and expects after.
func (h *chainHistory) wantRebuilt(m coordinator.SnapshotMap, unit int64, before, after []byte) {
	h.Helper()
	rebuilt := make([]byte, len(after))
	copy(rebuilt, before)
	for _, change := range m.Changes {
		r := change.Align(unit).Intersect(layout.Range{Len: int64(len(after))})
		if r.Len == 0 {
			continue
		}
		clear(rebuilt[r.Off:r.End()])
		for _, data := range m.Data {
			if part := data.Intersect(r); part.Len > 0 {
				copy(rebuilt[part.Off:part.End()], after[part.Off:])
			}
		}
	}
	wantBytes(h, fmt.Sprintf("the version rebuilt in units of %d", unit), rebuilt, after)
}
