package model

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// repairFault destroys the block of a folder while no node has the volume mounted. A repair then moves the folder's
// images to lost+found, and must cost nothing else.
var repairFault = fault{name: "repair", harmless: true, serves: true, required: true, begin: loseFolderAndRepair}

// loadTime is how long the workers use the volume before and after its repair.
const loadTime = 2 * time.Second

// lostFolder is a folder with a protected image, and with empty images whose names are too long for its inode.
type lostFolder struct {
	*protectedImage
	padding []string
}

func loseFolderAndRepair(w *worker, _ *node) error {
	byHand := (w.seed+uint64(w.injected["repair"]))%3 == 0
	f := new(lostFolder)
	w.filling.Lock() // a full volume may cost a thick image the base of its next backup
	defer w.filling.Unlock()
	err := w.whileOthersWait(func() error {
		return inTurn(
			w.useCopyBeforeWrite, w.snapshotSome,
			func() error { return f.create(w) },
			func() error { return w.whileOffline(func() error { return f.destroy(byHand) }) })
	})
	if err != nil {
		return err
	}
	if !byHand {
		err = inTurn(func() error { return w.pass(loadTime) }, f.repair)
	}
	if err != nil {
		return err
	}
	return inTurn(
		f.recoverImages,
		func() error { return w.pass(loadTime) },
		f.check,
		func() error { return w.whileOthersWait(w.checkAllCopies) },
		f.removeAll)
}

func (w *worker) whileOthersWait(do func() error) error {
	w.turns.Lock()
	defer w.turns.Unlock()
	return alone(func(*worker) error { return do() })(w)
}

// whileOffline runs do while the volume is offline on all nodes. Its LUNs stay mapped.
func (w *worker) whileOffline(do func() error) error {
	coordinator, err := w.coordinator()
	if err != nil {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n == coordinator })
	for _, n := range append(others, coordinator) {
		err := w.demand("take the volume offline on "+n.Name, func(ctx context.Context, _ *api.Client) error {
			return n.API.OfflineVolume(ctx, lab.ClusterVolume, true)
		})
		if err != nil {
			return err
		}
	}
	if err := do(); err != nil {
		return err
	}
	for _, n := range shuffled(w.random, w.nodes) {
		err := w.demand("bring the volume online on "+n.Name, func(ctx context.Context, _ *api.Client) error {
			_, err := n.API.OnlineVolume(ctx, lab.ClusterVolume)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *lostFolder) create(w *worker) (err error) {
	folder := fmt.Sprint("lost-", w.nextVersion())
	if f.protectedImage, err = w.newProtectedImage(folder + "/a.img"); err != nil {
		return err
	}
	for _, letter := range "bcd" {
		name := folder + "/" + strings.Repeat(string(letter), 120)
		f.padding = append(f.padding, name)
		create := createOrder(api.CreateImage{Image: fullName(name), Size: mib})
		if err := w.demand("create "+name, create, api.Exists); err != nil {
			return err
		}
	}
	return nil
}

// destroy writes only to a file system that is sound and cleanly unmounted.
func (f *lostFolder) destroy(repairByHand bool) error {
	device, folder := f.cluster.Device, path.Dir(f.image.name)
	if err := f.cluster.CheckFileSystem(f.ctx); err != nil {
		return err
	}
	f.logf("the folder %s loses its block; repair by hand: %t", folder, repairByHand)
	_, err := lab.Run(f.ctx, "xfs_db", "-x", "-c", "path /"+folder, "-c", "dblock 0", "-c", "type data",
		"-c", "write fill 0 0 512", device.Path)
	if err != nil {
		return err
	}
	if f.cluster.CheckFileSystem(f.ctx) == nil {
		return errors.New("xfs_db has done no damage")
	}
	if repairByHand {
		if _, err := lab.Run(f.ctx, "xfs_repair", device.Path); err != nil {
			return err
		}
	}
	return device.DropCache()
}

func (f *lostFolder) imageCount() int { return 1 + len(f.padding) }

func (f *lostFolder) repair() error {
	var r api.RepairResult
	began := time.Now()
	err := f.demand("repair the volume", func(ctx context.Context, c *api.Client) (err error) {
		r, err = c.RepairVolume(ctx, lab.ClusterVolume, api.Repair{Wait: true}, func(api.RepairStep) {})
		return err
	})
	if err != nil {
		return err
	}
	for _, im := range f.allImages() {
		im.note("repair of the volume", began)
	}
	if !r.Repaired || r.RecoveredImages != f.imageCount() || r.DamagedSnapshots > 0 || r.UnverifiedSnapshots > 0 {
		return fmt.Errorf("the repair's result is %+v", r)
	}
	f.logf("the repair has paused I/O for %v", r.Waited().Round(time.Millisecond))
	return nil
}

func (f *lostFolder) recoverImages() error {
	var r api.Recovery
	err := f.demand("recover the images", func(ctx context.Context, c *api.Client) (err error) {
		r, err = c.RecoverImages(ctx, lab.ClusterVolume, api.RecoverImages{})
		return err
	})
	if err == nil && (len(r.PutBack) != f.imageCount() || len(r.Left) > 0) {
		return fmt.Errorf("the recovery's result is %+v", r)
	}
	return err
}

// check demands that the recovered image has its data and snapshots, and that its chain of backups goes on.
func (f *lostFolder) check() error {
	if err := inTurn(f.verifyEverywhere, func() error { return f.writeSomewhere(f.image) }); err != nil {
		return err
	}
	if err := f.compareSnapshots(f.taken); err != nil {
		return err
	}
	run, _, err := f.addPoint("all")
	if err == nil && run.Point.Images[0].Full {
		return fmt.Errorf("the chain of backups has begun anew: %+v", run)
	}
	return err
}

// checkAllCopies compares the images, snapshots and restore points of the other workers, which must be waiting.
func (w *worker) checkAllCopies() error {
	return inTurn(
		w.verifyThroughAllNodes,
		w.checkSnapshotNames,
		func() error { return w.compareSnapshots(w.snapshots.list()) },
		w.backUp)
}

func (f *lostFolder) removeAll() error {
	for _, name := range f.padding {
		if err := f.deleteImage(name); err != nil {
			return err
		}
	}
	return f.remove()
}
