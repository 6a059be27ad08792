package coordinator_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

const (
	taggedSectors = 2048
	// An image has a hole behind its tagged sectors, so that an UNMAP can be large.
	taggedSize = taggedSectors*layout.Sector + largeChange
)

// cacheRun is what the images of TestPowerCutsWithAVolatileCache share.
type cacheRun struct {
	disk                         *os.File // as a node without the mount reaches it
	lastTag, directWrites, steps atomic.Uint64
	converting                   sync.RWMutex // a conversion excludes new snapshots
}

// taggedImage is an image with a tag in each sector, and its model.
type taggedImage struct {
	*cacheRun
	name      string
	rng       *rand.Rand
	o         *attachedImage
	tags      []uint64
	earlier   [][]uint64 // the other tags that a sector may have after a power cut
	snapshots map[string][]uint64
	unsure    string // a snapshot that may be missing after a power cut
}

func tagsIn(p []byte) (tags []uint64) {
	for sector := range slices.Chunk(p, layout.Sector) {
		tags = append(tags, binary.LittleEndian.Uint64(sector))
	}
	return tags
}

// change gives sectors new tags, by a call whose success may make them durable.
func (m *taggedImage) change(first int, tags []uint64, durable bool, call func(p []byte, r layout.Range) error) error {
	p := alignedFor(layout.Sector * len(tags))
	for i, tag := range tags {
		m.earlier[first+i] = append(m.earlier[first+i], m.tags[first+i])
		m.tags[first+i] = tag
		binary.LittleEndian.PutUint64(p[layout.Sector*i:], tag)
	}
	err := call(p, layout.Range{Off: layout.Sector * int64(first), Len: int64(len(p))})
	if err == nil && durable {
		clear(m.earlier[first:][:len(tags)])
	}
	return err
}

// write writes to the disk's sectors if they are granted, and otherwise through the coordinator, where some sizes try a
// Carrier first.
func (m *taggedImage) write(first, n int, fua bool) error {
	tags := make([]uint64, n)
	for i := range tags {
		tags[i] = m.lastTag.Add(1)
	}
	return m.change(first, tags, fua, func(p []byte, r layout.Range) error {
		m.o.mu.Lock()
		if e, direct := m.o.view.Direct(r.Off, true); direct && !fua && e.End() >= r.End() && !m.o.view.Waits(r) {
			defer m.o.mu.Unlock() // a recall waits for the write
			m.directWrites.Add(1)
			_, err := m.disk.WriteAt(p, e.DevOff+r.Off-e.FileOff)
			return err
		}
		m.o.mu.Unlock()
		if n%16 >= 8 && m.o.tryCarrier(&protocol.Transfer{Write: true, Buf: p, Off: r.Off, FUA: fua}) {
			return nil
		}
		return m.o.v.Write(ctx, m.o.call, p, r.Off, fua)
	})
}

// overwriteDirectly makes a first write, has its blocks granted, and overwrites them. Like a node with direct I/O, it
// may then flush the disk and not the file system.
func (m *taggedImage) overwriteDirectly(first, n int) error {
	if err := m.write(first, n, false); err != nil {
		return err
	}
	m.o.v.Settle()
	if err := m.o.v.GrantByExtents(m.o.call); err != nil {
		return err
	}
	if err := m.write(first, min(n, 8), false); err != nil || m.rng.IntN(2) == 0 {
		return err
	}
	return m.flushDisk()
}

func (m *taggedImage) flushDisk() error {
	err := m.disk.Sync()
	if err == nil {
		clear(m.earlier)
	}
	return err
}

func (m *taggedImage) copyWithin(first, n int) error {
	from := taggedSectors/2 + 8*m.rng.IntN(100)
	for i := range n { // the source may not be durable before the copy is
		m.earlier[first+i] = append(m.earlier[first+i], m.earlier[from+i]...)
	}
	return m.change(first, slices.Clone(m.tags[from:][:n]), true, func(_ []byte, r layout.Range) error {
		return m.o.v.Copy(ctx, m.o.call, r.Off, m.o.call, layout.Range{Off: layout.Sector * int64(from), Len: r.Len})
	})
}

func (m *taggedImage) anySnapshot() string {
	return slices.Sorted(maps.Keys(m.snapshots))[m.rng.IntN(len(m.snapshots))]
}

// changeSnapshots takes or deletes a snapshot. A reflink snapshot stays unfinished.
func (m *taggedImage) changeSnapshots() (err error) {
	v := m.o.v
	if len(m.snapshots) <= m.rng.IntN(4) {
		m.unsure = fmt.Sprint(m.name, m.lastTag.Add(1))
		m.snapshots[m.unsure] = slices.Clone(m.tags)
		m.converting.RLock()
		_, err = v.withFormat(m.rng.IntN(5) < 3).Snapshot(ctx, v.meta(), m.unsure, []string{m.name})
		m.converting.RUnlock()
	} else {
		m.unsure = m.anySnapshot()
		if err = v.DeleteSnapshot(ctx, v.meta(), m.unsure, ""); err == nil {
			delete(m.snapshots, m.unsure)
		}
	}
	if err == nil {
		m.unsure = ""
	}
	return err
}

// changeClosed gives the sectors from first on new tags, by a call that needs the image closed.
func (m *taggedImage) changeClosed(first int, tags []uint64, call func() error) error {
	v := m.o.v
	if err := v.Detach(ctx, m.o.call, m.o.id); err != nil {
		return err
	}
	err := m.change(first, tags, true, func([]byte, layout.Range) error { return call() })
	if err == nil {
		m.o, err = v.tryAttach(m.name)
	}
	return err
}

// rareStep makes a change that concerns much of the image, or all snapshots.
func (m *taggedImage) rareStep(first int) error {
	v, zeroes := m.o.v, make([]uint64, taggedSectors-first)
	switch choice := m.rng.IntN(10); {
	case choice < 3:
		return m.change(first, zeroes, true, func(_ []byte, r layout.Range) error {
			return v.Unmap(ctx, m.o.call, ranges(r.Off, taggedSize-r.Off))
		})
	case choice < 5:
		return m.changeClosed(first, zeroes, func() error {
			if err := v.Resize(ctx, v.meta(), m.name, layout.Sector*int64(first), true); err != nil {
				return err
			}
			return v.Resize(ctx, v.meta(), m.name, taggedSize, false)
		})
	case choice < 7 && len(m.snapshots) > 0:
		name := m.anySnapshot()
		return m.changeClosed(0, m.snapshots[name], func() error { return v.Revert(ctx, v.meta(), name, m.name) })
	case choice < 9:
		return v.AwaitChainCleanup(ctx)
	}
	m.converting.Lock()
	defer m.converting.Unlock()
	return v.convertToReflinks()
}

// step makes one random change.
func (m *taggedImage) step() error {
	v, rng := m.o.v, m.rng
	n := 1 + rng.IntN([]int{8, 24, 200}[rng.IntN(3)])
	first := rng.IntN(taggedSectors/2 - 208)
	if rng.IntN(3) > 0 { // whole blocks
		first &^= 7
		n = (n + 7) &^ 7
	}
	switch choice := rng.IntN(77); {
	case choice < 18: // two writes at once
		other := make(chan error)
		go func() { other <- m.write(first+taggedSectors/2, n, false) }()
		return errors.Join(m.write(first, n, choice < 6), <-other)
	case choice < 32:
		return m.overwriteDirectly(first, n)
	case choice < 41:
		return m.change(first, make([]uint64, n), true, func(_ []byte, r layout.Range) error {
			return v.Unmap(ctx, m.o.call, []layout.Range{r})
		})
	case choice < 47:
		return m.copyWithin(first&^7, (n+7)&^7)
	case choice < 50:
		return m.flushDisk()
	case choice < 65:
		return m.changeSnapshots()
	case choice < 68:
		return v.AdvanceSnapshots(2)
	case choice < 69:
		return v.AwaitSnapshots(ctx)
	case choice < 76:
		return m.rareStep(first)
	}
	_, err := v.Parts().Defragmenter.DefragmentShared(ctx, "n1", m.name, noProgress)
	return err
}

func (m *taggedImage) workUntilPowerCut(t *testing.T) {
	var err error
	for ; err == nil; err = m.step() {
		m.steps.Add(1)
	}
	if _, off := m.disk.ReadAt(make([]byte, layout.Sector), 0); off == nil {
		t.Errorf("a change of %s has failed before the power cut: %v", m.name, err)
	}
}

// readTags returns the tags of an image or snapshot.
func (v *volume) readTags(t *testing.T, path string) []uint64 {
	o := v.attach(t, path)
	tags := tagsIn(o.read(t, 0, taggedSectors*layout.Sector))
	must(t, v.Detach(ctx, o.call, o.id))
	return tags
}

// check compares the image and its snapshots with the model, and adopts what the power cut has left.
func (m *taggedImage) check(t *testing.T, v *volume, cut int) {
	must(t, v.Resize(ctx, v.meta(), m.name, taggedSize, false)) // the cut may have followed a shrink
	got := v.readTags(t, m.name)
	for i, tag := range got {
		if tag != m.tags[i] && !slices.Contains(m.earlier[i], tag) {
			t.Fatalf("cut %d: sector %d of %s has %d, not %d or one of %v", cut, i, m.name, tag, m.tags[i], m.earlier[i])
		}
	}
	m.tags = got
	clear(m.earlier)
	if !slices.Contains(v.snapshots(t), m.name+"@"+m.unsure) {
		delete(m.snapshots, m.unsure)
	}
	m.unsure = ""
	for name, want := range m.snapshots {
		// Reading finishes a snapshot, so some are left for the next cut.
		if m.rng.IntN(4) > 0 && !slices.Equal(v.readTags(t, protocol.SnapshotPath(name, m.name)), want) {
			t.Fatalf("cut %d: snapshot %s differs from the image at its instant", cut, name)
		}
	}
}

// TestPowerCutsWithAVolatileCache cuts the power of a disk whose sectors then keep any content that they have had since
// the last flush. Three images that share blocks are written, also directly beneath the mount, and are unmapped, copied
// into, defragmented, shrunk and reverted. They get and lose snapshots of both formats, which are also converted.
// Nothing durable may be lost, and no snapshot damaged. LUNAR_RUNS sets the number of cuts.
func TestPowerCutsWithAVolatileCache(t *testing.T) {
	loopdev.NeedsDirect(t)
	cuts, lost, inherited, chained := 40, 0, 0, 0
	_, _ = fmt.Sscan(os.Getenv("LUNAR_RUNS"), &cuts)
	rng := rand.New(rand.NewPCG(seeds.One(t), 0))
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	file, err := os.OpenFile(disk.File, os.O_RDWR, 0)
	must(t, err)
	defer file.Close()
	run := &cacheRun{disk: file}
	v := mountWith(t, dev, coordinator.Options{Epoch: 1}.FinishingOnDemand())
	var images []*taggedImage
	for _, name := range []string{"a", "b", "c"} {
		images = append(images, &taggedImage{
			cacheRun: run, name: name, rng: rand.New(rand.NewPCG(rng.Uint64(), 0)), tags: make([]uint64, taggedSectors),
			earlier: make([][]uint64, taggedSectors), snapshots: map[string][]uint64{},
		})
		must(t, v.Create(ctx, v.meta(), name, protocol.CreateOptions{Size: taggedSize}))
	}
	for cut := range cuts {
		for _, m := range images {
			m.o = v.attach(t, m.name)
		}
		// Two of the images share all blocks, and change the same blocks at the same time.
		from, to, seed := images[cut%3], images[(cut+1)%3], rng.Uint64()
		must(t, v.Copy(ctx, to.o.call, 0, from.o.call, layout.Range{Len: layout.Sector * taggedSectors}), file.Sync())
		to.tags = slices.Clone(from.tags)
		to.rng, from.rng = rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 0))
		v.unit.Store([]int64{4096, 64 << 10, 64 << 10}[rng.IntN(3)])
		disk.Set(t, faultdisk.Faults{CutAt: 1 + rng.IntN([]int{30, 300}[rng.IntN(2)]), Seed: rng.Uint64()})
		var workers sync.WaitGroup
		for _, m := range images {
			workers.Go(func() { m.workUntilPowerCut(t) })
		}
		workers.Wait()
		v.endOnDeadDisk(t)
		lost += disk.Set(t, faultdisk.Faults{}).LostSectors
		v = mountWith(t, dev, coordinator.Options{Epoch: v.Epoch() + 1, Engine: v.engine}.FinishingOnDemand())
		inherited += len(v.unfinished(t))
		chained += v.countChained(t)
		for _, m := range images {
			m.check(t, v, cut)
		}
	}
	must(t, v.Handover(ctx))
	if out, err := exec.Command("xfs_repair", "-n", disk.Path).CombinedOutput(); err != nil {
		t.Errorf("xfs_repair -n: %v\n%s", err, out)
	}
	t.Logf("%d cuts, %d steps, %d direct writes, %d sectors lost from the cache, %d unfinished and %d chained snapshots",
		cuts, run.steps.Load(), run.directWrites.Load(), lost, inherited, chained)
	if run.directWrites.Load() == 0 || lost == 0 || inherited == 0 || chained == 0 {
		t.Error("the run has not covered direct writes, a lost cache, unfinished snapshots and chains")
	}
}
