package model

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// pinnedSeries is a series of backups of one image, whose retention keeps only the newest point and the pinned points.
type pinnedSeries struct {
	*worker
	image  *image
	folder string
	pinned *snapshot
}

// pinAndMapBackup pins an incremental restore point while hosts write. The next backups merge its base into it and
// expire its successor. The point must not change, whether qemu-img reads its files or a host reads its mapping.
func (w *worker) pinAndMapBackup() error {
	return withImage(w.original(thinImage), func(im *image) error {
		s := &pinnedSeries{worker: w, image: im, folder: filepath.Join(w.backups, "pinned")}
		if err := os.MkdirAll(s.folder, 0o700); err != nil {
			return err
		}
		return inTurn(
			func() error { _, err := s.addPoint("all"); return err },
			s.addPinnedPoint,
			func() error { _, err := s.addPoint("1 last"); return err },
			func() error { return w.insist("read the mapped point", s.readMappedAcrossBackup) },
			s.checkPinnedPoint,
			s.release,
			func() error { return w.deleteAllPoints(s.folder) })
	})
}

// addPoint runs a backup, and compares the new point with the model.
func (s *pinnedSeries) addPoint(keep string) (*snapshot, error) {
	images := []*image{s.image}
	var run api.BackupRun
	saved, err := s.capture("backup beside a pin", images, func(ctx context.Context, c *api.Client) (err error) {
		run, err = c.RunBackup(ctx, api.RunBackup{Volume: lab.ClusterVolume, Images: namesOf(images), To: s.folder, Keep: keep})
		return err
	})
	if err != nil {
		return nil, err
	}
	p, err := s.readPoint(s.folder, run.Point, images)
	if err != nil {
		return nil, err
	}
	return p, saved.check(p.data)
}

func (s *pinnedSeries) pinRequest() api.PinBackup {
	return api.PinBackup{Volume: lab.ClusterVolume, From: s.folder, Point: s.pinned.name}
}

func (s *pinnedSeries) addPinnedPoint() (err error) {
	if s.pinned, err = s.addPoint("all"); err != nil {
		return err
	}
	return s.demand("pin "+s.pinned.name, func(ctx context.Context, c *api.Client) error {
		_, err := c.PinBackup(ctx, s.pinRequest())
		return err
	})
}

// readMappedAcrossBackup has a setback if a fault ends the mapping, which exists on one node only.
func (s *pinnedSeries) readMappedAcrossBackup() error {
	host := s.newWorker(nil)
	defer host.logOut()
	var mapping api.BackupMapping
	r := api.MapBackup{Image: fullName(s.image.name), From: s.folder, Point: s.pinned.name, Allow: []string{host.initiator()}}
	err := s.try(func(ctx context.Context, c *api.Client) (err error) {
		mapping, err = c.MapBackup(ctx, r)
		return err
	})
	if err != nil {
		return err
	}
	if _, err := s.addPoint("1 last"); err != nil {
		return err
	}
	host.target = mapping.Target
	n := s.nodes[slices.IndexFunc(s.nodes, func(n *node) bool { return n.Name == mapping.Node })]
	data, err := host.send(n, 0, readCommand(sectorRange{0, len(s.pinned.data[0]) / sectorSize}))
	if err != nil {
		return err
	}
	return s.pinned.check(0, data)
}

func (s *pinnedSeries) checkPinnedPoint() error {
	listed, err := s.listPoints(s.folder)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(listed, func(p api.BackupPoint) bool { return p.Name == s.pinned.name && p.Pinned })
	if i < 0 {
		return fmt.Errorf("restore point %s is not among the pinned points: %+v", s.pinned.name, listed)
	}
	p, err := s.readPoint(s.folder, listed[i], s.pinned.images)
	if err != nil {
		return err
	}
	return s.pinned.check(0, p.data[0])
}

// release ends all mappings and removes the pins. A node that was away may return with a mapping, so it repeats both
// steps until no mapping keeps the point.
func (s *pinnedSeries) release() error {
	return s.demand("unmap and unpin "+s.pinned.name, func(ctx context.Context, c *api.Client) error {
		mappings, err := c.BackupMappings(ctx)
		if err != nil {
			return err
		}
		for _, m := range mappings {
			if err := c.UnmapBackup(ctx, m.ID, true); err != nil {
				return err
			}
		}
		unpinned, err := c.UnpinBackup(ctx, s.pinRequest())
		if err == nil && len(unpinned.Warnings) > 0 {
			return api.Errorf(api.Busy, "%s", unpinned.Warnings[0])
		}
		return err
	})
}
