package coordinator_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

// repairSweep has the state from which each trial starts.
type repairSweep struct {
	disk   *memoryDisk
	model  *sweptVolume
	saved  diskCopy
	files  volumeFiles
	blocks []metadataBlock
}

// repairTrial is the volume of one trial, and what plain xfs_repair keeps of it.
type repairTrial struct {
	*sweptVolume
	sweep *repairSweep
	block metadataBlock
	seed  uint64

	before volumeFiles
	kept   volumeFiles
	clean  bool // the last term ended cleanly and undamaged, and its log remains, so snapshots can be validated
}

// repairScenarios lists the orders of damage, crash and repair. With LUNAR_LONG each takes every block that it accepts,
// and otherwise that many for each seed.
var repairScenarios = []struct {
	name    string
	sample  int
	accepts func(metadataBlock) bool
	run     func(*repairTrial, *testing.T)
}{
	{"repair", 6, anyBlock, (*repairTrial).repairAtOnce},
	{"use", 3, anyBlock, (*repairTrial).useBeforeRepair},
	{"crash", 1, anyBlock, func(r *repairTrial, t *testing.T) { r.crashBeforeRepair(t, false) }},
	{"force", 1, anyBlock, func(r *repairTrial, t *testing.T) { r.crashBeforeRepair(t, true) }},
	{"full", 1, ofFolder, (*repairTrial).repairWhenFull},
	{"cut", 1, ofFolder, (*repairTrial).cutPowerInRecovery},
	{"sector", 1, ofChainRecord, (*repairTrial).useWithBadSector},
}

func anyBlock(metadataBlock) bool { return true }

// ofFolder accepts one folder for each way in which a recovery moves or links files.
func ofFolder(b metadataBlock) bool {
	folders := []string{".lunar", ".lunar/chains", ".lunar/chained", ".lunar/chained/several", "vms/linux/disks"}
	return b.kind == inodeKind && slices.Contains(folders, b.owner) || b.kind == "dirblock" && ofChain(b)
}

func ofChain(b metadataBlock) bool { return path.Dir(b.owner) == ".lunar/chains" }

// ofChainRecord accepts the blocks that hold the records of chains, including that of a deletion.
func ofChainRecord(b metadataBlock) bool {
	return ofChain(b) && (b.kind == inodeKind || b.kind == "attrleaf")
}

// TestRepairSweep destroys the metadata blocks of a volume in turn. Lunar must lose nothing that plain xfs_repair
// keeps, and never serve a wrong snapshot as good.
func TestRepairSweep(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newRepairSweep(t)
	list := seeds.List(t, 1)
	for _, scenario := range repairScenarios {
		blocks := slices.DeleteFunc(slices.Clone(s.blocks), func(b metadataBlock) bool { return !scenario.accepts(b) })
		if os.Getenv("LUNAR_LONG") == "" {
			blocks = sampleOfBlocks(blocks, scenario.sample*len(list), list[0]+uint64(len(scenario.name)))
		}
		for _, b := range blocks {
			t.Run(fmt.Sprint(scenario.name, "/", b), func(t *testing.T) { scenario.run(s.begin(t, b, list[0]), t) })
		}
	}
	t.Logf("the volume has %d blocks; LUNAR_FIRST_SEED=%d LUNAR_SEEDS=%d", len(s.blocks), list[0], len(list))
}

// sampleOfBlocks takes turns among the kinds, since most blocks are inodes of similar files.
func sampleOfBlocks(all []metadataBlock, n int, seed uint64) (sample []metadataBlock) {
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for len(all) > 0 && len(sample) < n {
		taken := map[string]bool{}
		all = slices.DeleteFunc(all, func(b metadataBlock) bool {
			group := fmt.Sprint(b.kind, isHidden(b.owner), ofChain(b))
			if b.owner == "" && b.kind != inodeBlockKind {
				group = "of the volume"
			}
			if taken[group] || len(sample) == n {
				return false
			}
			taken[group] = true
			sample = append(sample, b)
			return true
		})
	}
	return sample
}

func newRepairSweep(t *testing.T) *repairSweep {
	s := &repairSweep{disk: newMemoryDisk(t)}
	s.model = newSweptVolume(t, s.disk.dev)
	must(t, s.model.Handover(ctx))
	s.saved = s.disk.save(t)
	s.files = s.disk.inspect(t, nil)
	s.blocks = s.saved.metadata(t, s.files)
	return s
}

func (s *repairSweep) begin(t *testing.T, b metadataBlock, seed uint64) *repairTrial {
	s.disk.restore(t, s.saved)
	return &repairTrial{sweptVolume: s.model.copyOn(s.disk.dev), sweep: s, block: b, seed: seed, before: s.files}
}

// destroyAndRepair also takes the reference. The images are then expected as the reference has them.
func (r *repairTrial) destroyAndRepair(t *testing.T, force bool) {
	r.sweep.disk.destroy(t, r.block, r.seed)
	if _, formatted := r.sweep.disk.repair(t, force); formatted {
		r.clean = false
	}
	r.kept = r.inspectRepaired(t)
}

func (r *repairTrial) inspectRepaired(t *testing.T) volumeFiles {
	kept := r.sweep.disk.inspect(t, r.images)
	if kept == nil {
		t.Skip("the kernel cannot mount what xfs_repair has left")
	}
	for id := range r.images {
		if kept[id] == nil {
			delete(r.images, id)
		} else {
			r.images[id] = kept[id].content
		}
	}
	return kept
}

func (r *repairTrial) repairAtOnce(t *testing.T) {
	r.clean = true
	r.destroyAndRepair(t, false)
	r.restartAndCheck(t)
}

// crashBeforeRepair leaves writes, new layers and a new snapshot in the log.
func (r *repairTrial) crashBeforeRepair(t *testing.T, force bool) {
	must(t, r.mount(t))
	must(t, r.snapshot("before-crash", historyImage, renamedImage))
	for _, p := range overwrittenImages {
		must(t, r.change(p, blocks(1, 12)))
	}
	must(t, r.AwaitChainCleanup(ctx))
	r.before = r.files(t, nil)
	must(t, r.SyncAndShutDown())
	r.crash(t)
	r.destroyAndRepair(t, force)
	r.restartAndCheck(t)
}

func (r *repairTrial) repairWhenFull(t *testing.T) {
	r.clean = true
	must(t, r.mount(t))
	r.inRoot(t, func(root string) error { return fillCompletely(root + "/filler") })
	must(t, r.Handover(ctx))
	r.destroyAndRepair(t, false)
	must(t, r.mount(t))
	r.checkSnapshots(t)
	r.inRoot(t, func(root string) error { return os.Truncate(root+"/filler", 0) })
	must(t, r.Handover(ctx))
	r.restartAndCheck(t)
}

// useBeforeRepair takes the reference from a copy, and then lets Lunar work on the damaged volume.
func (r *repairTrial) useBeforeRepair(t *testing.T) {
	disk := r.sweep.disk
	disk.destroy(t, r.block, r.seed)
	readable := disk.inspect(t, nil)
	disk.repair(t, false)
	r.kept = disk.inspect(t, nil)
	disk.restore(t, r.sweep.saved)
	disk.destroy(t, r.block, r.seed)
	r.useDamaged(t, readable)
	must(t, r.dev.WaitUnused(ctx))
	written := maps.Clone(r.images)
	discarded, _ := disk.repair(t, false)
	r.inspectRepaired(t)
	for id, want := range written {
		intact, _ := r.before.keptIn(r.kept, id)
		if intact && !discarded && want != nil && !bytes.Equal(r.images[id], want) {
			t.Errorf("%s has lost its content", shortened(r.paths[id]))
		}
	}
	if discarded {
		r.kept = nil // the log had saved data, so only good snapshots are known to be right
	}
	r.restartAndCheck(t)
}

// useDamaged writes and backs up the images. That must succeed for those which the kernel can read, unless XFS
// shuts down or cannot allocate, or one of the folders that all snapshots share is damaged.
func (r *repairTrial) useDamaged(t *testing.T, readable volumeFiles) {
	isReadable := func(paths ...string) bool {
		return !slices.ContainsFunc(paths, func(p string) bool {
			id := r.before.at(p)
			if id == 0 {
				t.Fatal("the volume has no", p)
			}
			_, all := r.before.keptIn(readable, id)
			return !all || readable.at(p) != id
		})
	}
	ofFiles := r.block.owner != "" || r.block.kind == inodeBlockKind
	local := ofFiles && isReadable(".", ".lunar", filesystem.StagingFolder)
	if err := r.mount(t); err != nil {
		if local {
			t.Error("the damaged volume is not mounted:", err)
		}
		return
	}
	backups := isReadable(".lunar/chained", ".lunar/snapshots", filesystem.StagingFolder+"/unfinished")
	for i, p := range overwrittenImages {
		err := r.change(p, blocks(1, 12))
		if err == nil && backups {
			err = r.snapshot(fmt.Sprintf("backup-%08x", i), p)
		}
		if err != nil && local && isReadable(p) && !r.isShutDown(t) {
			t.Errorf("%s is undamaged, but: %v", p, err)
		}
	}
	_ = r.AwaitChainCleanup(ctx)
	r.checkGoodSnapshots(t)
	if r.Handover(ctx) != nil {
		r.crash(t)
	}
}

// onFaultyDisk moves the trial to a faulty disk with the same content.
func (r *repairTrial) onFaultyDisk(t *testing.T) *faultdisk.Disk {
	disk := faultdisk.New(t)
	f, err := os.OpenFile(disk.File, os.O_WRONLY, 0)
	must(t, err)
	r.sweep.disk.save(t).writeTo(t, f)
	must(t, f.Close())
	r.dev = openDevice(t, disk.Path)
	return disk
}

// useWithBadSector needs no repair, because the sector becomes readable again.
func (r *repairTrial) useWithBadSector(t *testing.T) {
	disk := r.onFaultyDisk(t)
	disk.Set(t, faultdisk.Faults{Unreadable: r.block.Off})
	readable := (&memoryDisk{dev: r.dev}).inspect(t, nil)
	r.useDamaged(t, readable)
	disk.Set(t, faultdisk.Faults{})
	r.kept = r.before
	r.restartAndCheck(t)
}

// cutPowerInRecovery cuts the power at the writes and flushes of the first mount after the repair.
func (r *repairTrial) cutPowerInRecovery(t *testing.T) {
	r.clean = true
	r.destroyAndRepair(t, false)
	disk := r.onFaultyDisk(t)
	disk.Save(t)
	rng := rand.New(rand.NewPCG(r.seed, uint64(r.block.Off)))
	for n, cut := 0, true; cut && !t.Failed(); {
		if n++; os.Getenv("LUNAR_LONG") == "" {
			n += rng.IntN(8 + n)
		}
		disk.RollBack(t)
		after := *r
		after.sweptVolume = r.copyOn(r.dev)
		disk.Set(t, faultdisk.Faults{CutAt: n, Seed: rng.Uint64(), WholePages: true})
		if cut = after.mount(t) != nil; !cut {
			cut = after.isShutDown(t)
			disk.CutPower(t)
			after.crash(t)
		}
		must(t, r.dev.WaitUnused(ctx))
		disk.Set(t, faultdisk.Faults{})
		must(t, after.mount(t))
		must(t, after.AwaitChainCleanup(ctx))
		after.check(t)
		must(t, after.Handover(ctx))
		if t.Failed() {
			t.Log("the power was cut at request", n)
		}
	}
}

// restartAndCheck gives Lunar every chance to lose something: the cleanup runs, and the images are overwritten.
func (r *repairTrial) restartAndCheck(t *testing.T) {
	must(t, r.mount(t))
	must(t, r.AwaitChainCleanup(ctx))
	for _, p := range overwrittenImages {
		if st, err := r.Stat(ctx, p); err == nil && len(r.images[st.ID]) >= 16*sweepBlock {
			must(t, r.change(p, blocks(0, 16)))
		}
	}
	must(t, r.Handover(ctx))
	must(t, r.mount(t))
	must(t, r.AwaitChainCleanup(ctx))
	r.check(t)
	must(t, r.Handover(ctx))
}

func (r *repairTrial) check(t *testing.T) {
	r.checkSnapshots(t)
	files := r.files(t, r.images)
	for id, want := range r.images {
		name := shortened(r.paths[id])
		switch f := files[id]; {
		case f == nil || isHidden(f.paths[0]):
			t.Errorf("%s is lost", name)
		case want != nil && !bytes.Equal(f.content, want):
			t.Errorf("%s has another content", name)
		case f.paths[0] != r.paths[id] && !strings.HasPrefix(f.paths[0], filesystem.LostAndFound+"/"):
			t.Errorf("%s is at %s", name, shortened(f.paths[0]))
		}
	}
	for id, f := range files {
		if p, ok := r.points[id]; ok && p.CopyBeforeWrite && !isHidden(f.paths[0]) {
			t.Errorf("the stub of %s passes for the image %s", p, shortened(f.paths[0]))
		}
	}
}

// checkGoodSnapshots reads the snapshots that are listed as good. On a damaged volume that may fail.
func (r *repairTrial) checkGoodSnapshots(t *testing.T) {
	all, _ := r.SnapshotEntries(ctx)
	for _, s := range all {
		want := r.points[s.ID]
		if s.Damaged != "" || want.content == nil {
			continue
		}
		got, err := r.tryReadWhole(protocol.SnapshotPath(s.Name, s.Path))
		if err == nil && !bytes.Equal(got, want.content) {
			t.Errorf("%s is served with a wrong content", want)
		}
	}
}

func (r *repairTrial) checkSnapshots(t *testing.T) {
	all, err := r.SnapshotEntries(ctx)
	must(t, err)
	listed := map[protocol.ImageID]protocol.Snapshot{}
	for _, s := range all {
		listed[s.ID] = s
	}
	_, provable := r.before.keptIn(r.kept, r.before.at("."), r.before.at(".lunar/clean-end"))
	for id, want := range r.points {
		var intact, whole bool
		if r.before[id] != nil {
			intact, whole = r.before.keptIn(r.kept, r.before.needs(id)...)
		}
		s, ok := listed[id]
		switch {
		case !intact && (!ok || s.Damaged != ""):
			continue
		case !ok || s.Name != want.Name || s.Path != want.Path:
			t.Errorf("%s is listed as %q", want, sweptPoint{Snapshot: s})
			continue
		case s.Damaged != "" && (!s.Unverified || r.clean && provable && whole):
			t.Errorf("%s is intact, but: %s", want, s.Damaged)
			continue
		}
		got, err := r.tryReadWhole(protocol.SnapshotPath(protocol.AcceptUnverified(s.Name), s.Path))
		if err != nil || want.content != nil && !bytes.Equal(got, want.content) {
			t.Errorf("%s has a wrong content; its verdict is %q, and the error %v", want, s.Damaged, err)
		}
	}
}
