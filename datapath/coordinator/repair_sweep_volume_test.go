package coordinator_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// padding makes a name so long that few of them fill a folder's inode or block.
var padding = strings.Repeat("_", 230)

func shortened(p string) string { return strings.ReplaceAll(p, "__", "") }

// sweptVolume is a volume, and what it must contain.
type sweptVolume struct {
	*chainVolume
	dev    *device.Device
	engine *uring.Engine
	epoch  uint64
	writes int

	images map[protocol.ImageID][]byte
	paths  map[protocol.ImageID]string // of the images
	points map[protocol.ImageID]sweptPoint
}

// sweptPoint is one image of a snapshot.
type sweptPoint struct {
	protocol.Snapshot
	content []byte
}

func (p sweptPoint) String() string { return shortened(p.Path + "@" + p.Name) }

// copyOn returns an independent model for a copy of the unmounted volume.
func (v *sweptVolume) copyOn(dev *device.Device) *sweptVolume {
	return &sweptVolume{chainVolume: &chainVolume{}, dev: dev, engine: v.engine, epoch: v.epoch, writes: v.writes,
		images: maps.Clone(v.images), paths: maps.Clone(v.paths), points: maps.Clone(v.points)}
}

func (v *sweptVolume) mount(t *testing.T) error {
	v.epoch++
	o := v.options(v.epoch)
	o.Engine = v.engine
	o.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	o.AllocationUnit = func() int64 { return sweepBlock }
	c, err := coordinator.Open(ctx, v.dev, o)
	if err != nil {
		return err
	}
	v.volume = &volume{Coordinator: c, dev: v.dev}
	t.Cleanup(func() { _ = c.Handover(ctx) }) // after a failure
	return nil
}

// crash ends the term without writing anything more.
func (v *sweptVolume) crash(t *testing.T) {
	_ = v.Shutdown() // XFS may have done so itself
	_ = v.Handover(ctx)
	must(t, v.dev.WaitUnused(ctx))
}

func (v *sweptVolume) isShutDown(t *testing.T) bool {
	root, err := v.MountFD()
	must(t, err)
	defer root.Close()
	return filesystem.CheckLog(root) != nil
}

func (v *sweptVolume) files(t *testing.T, contents map[protocol.ImageID][]byte) volumeFiles {
	root, err := v.MountFD()
	must(t, err)
	defer root.Close()
	return listVolume(root, contents)
}

// change writes new content to the blocks of an image. After an error the image's content is nil, for unknown.
func (v *sweptVolume) change(p string, blocks ...layout.Range) error {
	o, err := v.tryAttach(p)
	if err != nil {
		return err
	}
	defer v.Detach(ctx, o.call, o.id)
	id := o.call.Image
	content := slices.Clone(v.images[id])
	v.images[id] = nil
	for _, r := range blocks {
		v.writes++
		var data []byte
		for block := r.Off; block < r.End(); block++ {
			data = append(data, bytes.Repeat(fmt.Appendf(nil, "%7d %7d\n", v.writes, block), sweepBlock/16)...)
		}
		if err := v.Write(ctx, o.call, data, r.Off*sweepBlock, true); err != nil {
			return err
		}
		if content != nil {
			copy(content[r.Off*sweepBlock:], data)
		}
	}
	v.images[id] = content
	return nil
}

func blocks(first, count int64) layout.Range { return layout.Range{Off: first, Len: count} }

func everyOtherBlock(first, count int64) (all []layout.Range) {
	for i := range count {
		all = append(all, blocks(first+2*i, 1))
	}
	return all
}

func (v *sweptVolume) idOf(p string) protocol.ImageID {
	for id, at := range v.paths {
		if at == p {
			return id
		}
	}
	return 0
}

func (v *sweptVolume) enter(t *testing.T, p string, content []byte) {
	st, err := v.Stat(ctx, p)
	must(t, err)
	v.images[st.ID] = content
	v.paths[st.ID] = p
}

func (v *sweptVolume) create(t *testing.T, p string, size int64, written ...layout.Range) {
	must(t, v.Create(ctx, v.meta(), p, protocol.CreateOptions{Size: size * sweepBlock}))
	v.enter(t, p, make([]byte, size*sweepBlock))
	must(t, v.change(p, written...))
}

// snapshot takes a snapshot, and finds its images in the list.
func (v *sweptVolume) snapshot(name string, paths ...string) error {
	if _, err := v.Snapshot(ctx, v.meta(), name, paths); err != nil {
		return err
	}
	all, err := v.SnapshotEntries(ctx)
	all = slices.DeleteFunc(all, func(s protocol.Snapshot) bool {
		return s.Name != name || s.Damaged != "" || s.Unexamined
	})
	if err != nil || len(all) != len(paths) {
		return fmt.Errorf("the list has %d good images of the new snapshot: %w", len(all), err)
	}
	for _, s := range all {
		v.points[s.ID] = sweptPoint{s, v.images[v.idOf(s.Path)]}
	}
	return nil
}

// The images of a sweptVolume that have chains and are overwritten in each trial.
const (
	historyImage = "vms/linux/disks/thin"
	sieveImage   = "vms/linux/disks/sieve"
	renamedImage = "vms/windows/renamed"
	replicaImage = protocol.ReplicaFolder + "0123456789abcdef/disk"
	deletedImage = "vms/deleted"
)

var overwrittenImages = []string{historyImage, sieveImage, renamedImage, replicaImage, "clone"}

// newSweptVolume makes a volume with every kind of file that Lunar keeps, and leaves it mounted.
func newSweptVolume(t *testing.T, dev *device.Device) *sweptVolume {
	must(t, filesystem.Format(ctx, dev, filesystem.FormatOptions{}))
	v := &sweptVolume{chainVolume: &chainVolume{}, dev: dev, engine: newEngine(t, uring.Options{}),
		images: map[protocol.ImageID][]byte{}, paths: map[protocol.ImageID]string{},
		points: map[protocol.ImageID]sweptPoint{}}
	must(t, v.mount(t))
	v.addHistories(t)

	var many []string
	for i := range 17 {
		many = append(many, fmt.Sprint("vms/many/", i, padding))
		v.create(t, many[i], 1, blocks(0, 1))
	}
	v.create(t, "vms/linux/disks/a"+padding, 1)
	v.create(t, "vms/linux/disks/b"+padding, 1)
	must(t, v.snapshot("several", append(many[:5:5], historyImage, sieveImage)...))
	must(t, v.change(many[0], blocks(0, 1)))

	v.create(t, deletedImage, 16, blocks(0, 16))
	must(t, v.snapshot("of-deleted", deletedImage))
	must(t, v.change(deletedImage, blocks(4, 4)))
	must(t, v.Delete(ctx, v.meta(), deletedImage))
	delete(v.images, v.idOf(deletedImage))

	v.create(t, "old-name", 16, blocks(0, 16))
	must(t, v.snapshot("of-renamed", "old-name"))
	must(t, v.change("old-name", blocks(2, 4)))
	must(t, v.Rename(ctx, v.meta(), "old-name", renamedImage))
	v.paths[v.idOf("old-name")] = renamedImage
	for id, p := range v.points {
		p.Path = strings.Replace(p.Path, "old-name", renamedImage, 1)
		v.points[id] = p
	}

	v.create(t, replicaImage, 16, blocks(0, 12))
	must(t, v.snapshot("replica-0123456789abcdef-00000001-abcd", replicaImage))
	must(t, v.change(replicaImage, blocks(8, 8)))
	must(t, v.AwaitChainCleanup(ctx))
	return v
}

// addHistories makes a chain with saved holes and a merged layer, files with extent B-trees, a clone and a reflink
// snapshot.
func (v *sweptVolume) addHistories(t *testing.T) {
	v.create(t, historyImage, 64, blocks(0, 16))
	for i := range int64(5) {
		must(t, v.snapshot(fmt.Sprint("thin-", i, padding[:50]), historyImage))
		must(t, v.change(historyImage, blocks(3*i, 4), blocks(20+4*i, 2)))
	}
	v.dropSnapshot(t, fmt.Sprint("thin-", 2, padding[:50]))
	maps.DeleteFunc(v.points, func(_ protocol.ImageID, p sweptPoint) bool {
		return strings.HasPrefix(p.Name, "thin-2")
	})

	v.create(t, sieveImage, 64, everyOtherBlock(0, 30)...)
	must(t, v.snapshot("sieve", sieveImage))
	must(t, v.change(sieveImage, everyOtherBlock(0, 24)...))
	must(t, v.Clone(ctx, v.meta(), sieveImage, "clone"))
	v.enter(t, "clone", v.images[v.idOf(sieveImage)])
	v.reflink.Store(true)
	must(t, v.snapshot("reflink", "clone", historyImage))
	v.reflink.Store(false)
}

// needs returns the files that the content of a snapshot's file depends on.
func (files volumeFiles) needs(id protocol.ImageID) []protocol.ImageID {
	needed := []protocol.ImageID{id}
	for _, link := range files[id].paths {
		var number int
		if _, err := fmt.Sscanf(path.Base(link), "point-%d-", &number); err != nil {
			continue
		}
		for other, f := range files {
			if slices.ContainsFunc(f.paths, func(p string) bool {
				var first, last int
				_, err := fmt.Sscanf(path.Base(p), "layer-%d-%d-", &first, &last)
				return path.Dir(p) == path.Dir(link) && (path.Base(p) == "base" || err == nil && last >= number)
			}) {
				needed = append(needed, other)
			}
		}
	}
	return needed
}

// keptIn reports whether these files have their data in after, and whether they have their attributes too.
func (files volumeFiles) keptIn(after volumeFiles, ids ...protocol.ImageID) (data, all bool) {
	all = true
	for _, id := range ids {
		if after[id] == nil || after[id].extents != files[id].extents {
			return false, false
		}
		all = all && after[id].attributes == files[id].attributes
	}
	return true, all
}
