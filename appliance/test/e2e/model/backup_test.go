package model

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// keptPoints is so few that files are merged within a run.
const keptPoints = "3 last"

// backUp adds a restore point of two images and the chain, and compares all points that there are.
// A run that was interrupted leaves a point of its own, from the time of the same cut.
func (w *worker) backUp() error { return w.backUpAfter(func([]*image) error { return nil }) }

// backUpAfter is backUp with a first step, before which no other worker gets at the points.
func (w *worker) backUpAfter(first func([]*image) error) error {
	images := []*image{w.original(thinImage), w.original(hintedImage), w.chain[0], w.chain[1]}
	r := api.RunBackup{Volume: lab.ClusterVolume, Images: namesOf(images), To: w.backups, Keep: keptPoints}
	return withImage(images[0], func(*image) error {
		return withImage(images[1], func(*image) error {
			if err := first(images); err != nil {
				return err
			}
			c, err := w.capture("backup", images, w.besideDenseChain(func(ctx context.Context, c *api.Client) error {
				_, err := c.RunBackup(ctx, r)
				return err
			}))
			if err != nil {
				return err
			}
			return w.checkPoints(images, c)
		})
	})
}

func (w *worker) listPoints(folder string) (listed []api.BackupPoint, err error) {
	err = w.demand("list the restore points", func(ctx context.Context, c *api.Client) (err error) {
		listed, err = c.BackupPoints(ctx, folder, "", lab.ClusterVolume)
		return err
	})
	return listed, err
}

// checkPoints compares the new restore points with a cut, and the others with what they held before.
func (w *worker) checkPoints(images []*image, c copyWindows) error {
	listed, err := w.listPoints(w.backups)
	if err != nil {
		return err
	}
	known, added := w.points, false
	w.points = nil
	for _, p := range listed {
		s, err := w.readPoint(w.backups, p, images)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(known, func(k *snapshot) bool { return k.name == p.Name }); i >= 0 {
			for k := 0; k < len(images) && err == nil; k++ {
				err = known[i].check(k, s.data[k])
			}
		} else {
			err, added = c.check(s.data), true
		}
		if err != nil {
			return fmt.Errorf("restore point %s: %w", p.Name, err)
		}
		w.points = append(w.points, s)
	}
	if !added {
		return fmt.Errorf("the backup has added no restore point: %+v", listed)
	}
	return nil
}

// readPoint reads a restore point without Lunar.
func (w *worker) readPoint(folder string, p api.BackupPoint, images []*image) (*snapshot, error) {
	s, raw := &snapshot{name: p.Name, images: images}, w.lab.Path("point.raw")
	for _, im := range images {
		i := slices.IndexFunc(p.Images, func(f api.BackupFile) bool { return f.Image == fullName(im.name) })
		if i < 0 {
			return nil, fmt.Errorf("restore point %s lacks %s", p.Name, im.name)
		}
		file := filepath.Join(folder, p.Images[i].File)
		if _, err := lab.Run(w.ctx, "qemu-img", "convert", "-f", "qcow2", "-O", "raw", file, raw); err != nil {
			return nil, err
		}
		data, err := os.ReadFile(raw)
		if err != nil {
			return nil, err
		}
		s.data = append(s.data, data)
	}
	return s, nil
}

func (w *worker) restore() error {
	return withImage(w.original(thinImage), func(*image) error {
		if len(w.points) == 0 {
			return errSkipped
		}
		return w.restoreBeside(w.backups, oneOf(w.random, w.points), w.random.IntN(2))
	})
}

func (w *worker) restoreBeside(folder string, p *snapshot, k int) error {
	name := w.newImageName("restored")
	r := api.RestoreBackup{Image: fullName(p.images[k].name), From: folder, Point: p.name, As: fullName(name)}
	err := w.demand("restore "+name, func(ctx context.Context, c *api.Client) error {
		_, err := c.RestoreBackup(ctx, r)
		return err
	}, api.Exists)
	if err != nil {
		return err
	}
	return w.adopt(name, p.images[k], func(data []byte) error { return p.check(k, data) })
}

// deleteCopies deletes the copies of one image after the other. Those that are left must not change, and
// the next backup must not build on those that are gone.
func (w *worker) deleteCopies() error {
	return w.backUpAfter(func(images []*image) error {
		if len(w.points) == 0 {
			return errSkipped
		}
		for k, im := range images {
			r := api.DeleteBackup{Image: fullName(im.name), From: w.backups, Force: true}
			err := w.demand("delete the copies of "+im.name, func(ctx context.Context, c *api.Client) error {
				_, err := c.DeleteBackup(ctx, r)
				return err
			}, api.NotFound)
			if err == nil {
				err = w.checkCopiesLeft(images, k+1)
			}
			if err != nil {
				return err
			}
		}
		w.points = nil
		return nil
	})
}

// checkCopiesLeft checks that the known points have the images from the first-th on, and no others.
func (w *worker) checkCopiesLeft(images []*image, first int) error {
	listed, err := w.listPoints(w.backups)
	if err != nil {
		return err
	}
	for _, known := range w.points {
		var p api.BackupPoint
		if i := slices.IndexFunc(listed, func(p api.BackupPoint) bool { return p.Name == known.name }); i >= 0 {
			p = listed[i]
		}
		if len(p.Images) != len(images)-first {
			return fmt.Errorf("restore point %s has %+v after %d deletions", known.name, p.Images, first)
		}
		s, err := w.readPoint(w.backups, p, images[first:])
		for k := first; k < len(images) && err == nil; k++ {
			err = known.check(k, s.data[k-first])
		}
		if err != nil {
			return fmt.Errorf("restore point %s: %w", known.name, err)
		}
	}
	return nil
}

// restoreInPlace also deletes the snapshots of what was replaced, of which each try may leave one.
func (w *worker) restoreInPlace() error {
	return withImage(w.original(thinImage), func(im *image) error {
		if len(w.points) == 0 {
			return errSkipped
		}
		p := oneOf(w.random, w.points)
		var r api.RestoreInPlace
		r.Image, r.From, r.Point = fullName(im.name), w.backups, p.name
		restore := func(ctx context.Context, c *api.Client) error { _, err := c.RestoreInPlace(ctx, r); return err }
		if err := w.replaceContent(im, "restore of "+p.name+" in place", p.data[0], restore); err != nil {
			return err
		}
		return w.demand("delete what was replaced", func(ctx context.Context, c *api.Client) error {
			all, err := c.Snapshots(ctx, lab.ClusterVolume)
			for _, s := range all {
				if err == nil && strings.HasPrefix(s.Name, "before-restore-") {
					err = c.DeleteSnapshot(ctx, lab.ClusterVolume+"@"+s.Name, true)
				}
			}
			return err
		})
	})
}

// backUpClones saves an image together with a new clone while hosts write, and restores the image over that clone.
func (w *worker) backUpClones() error {
	return withImage(w.original(thinImage), func(im *image) error {
		clone, folder := &image{disk: &disk{name: w.newImageName("twin")}}, filepath.Join(w.backups, "clones")
		cloned, err := w.capture("clone to "+clone.name, []*image{im}, cloneOrder(im.name, clone.name), api.Exists)
		if err := cmp.Or(err, os.MkdirAll(folder, 0o700)); err != nil {
			return err
		}
		both := []*image{im, clone}
		var run api.BackupRun
		saved, err := w.capture("backup of clones", both[:1], func(ctx context.Context, c *api.Client) (err error) {
			run, err = c.RunBackup(ctx, api.RunBackup{Volume: lab.ClusterVolume, Images: namesOf(both), To: folder})
			return err
		})
		if err != nil {
			return err
		}
		p, err := w.readPoint(folder, run.Point, both)
		if err != nil {
			return err
		}
		return inTurn(
			func() error { return errors.Join(saved.check(p.data[:1]), cloned.check(p.data[1:])) },
			func() error { return w.restoreBeside(folder, p, 0) },
			func() error { return w.deleteAllPoints(folder) },
			func() error { return w.deleteImage(clone.name) })
	})
}

func (w *worker) deleteAllPoints(folder string) error {
	return w.demand("delete the points in "+filepath.Base(folder), func(ctx context.Context, c *api.Client) error {
		_, err := c.DeleteBackup(ctx, api.DeleteBackup{Volume: lab.ClusterVolume, From: folder, All: true, Force: true})
		return err
	}, api.NotFound)
}
