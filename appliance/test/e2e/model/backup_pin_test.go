package model

import (
	"bytes"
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

// pinnedSeries is a series of backups of one image, whose retention keeps only the newest point and the pinned points.
type pinnedSeries struct {
	*worker
	image  *image
	folder string
	pinned *snapshot
	file   string // of the pinned point
}

// pinAndMapBackup pins the second increment of a chain while hosts write. The next backups expire all other points. The
// first increment is small enough to be merged into the pinned point, but only after its mapping has ended. The point
// must not change, whether a host reads its mapping or qemu-img reads its files.
func (w *worker) pinAndMapBackup() error {
	return withImage(w.original(thinImage), func(im *image) error {
		s := &pinnedSeries{worker: w, image: im, folder: filepath.Join(w.backups, "pinned")}
		if err := os.MkdirAll(s.folder, 0o700); err != nil {
			return err
		}
		return inTurn(
			s.pinSecondIncrement,
			func() error { return w.insist("read the mapped point", s.readMappedAcrossBackup) },
			func() error { return w.demand("end the mappings", endMappings) },
			s.expireOthers,
			s.unpin,
			func() error { return w.deleteAllPoints(s.folder) })
	})
}

// addPoint runs a backup, and compares the new point with the model.
func (s *pinnedSeries) addPoint(keep string) (run api.BackupRun, p *snapshot, err error) {
	images := []*image{s.image}
	saved, err := s.capture("backup beside a pin", images, func(ctx context.Context, c *api.Client) (err error) {
		run, err = c.RunBackup(ctx, api.RunBackup{Volume: lab.ClusterVolume, Images: namesOf(images), To: s.folder, Keep: keep})
		return err
	})
	if err == nil {
		p, err = s.readPoint(s.folder, run.Point, images)
	}
	if err != nil {
		return run, nil, err
	}
	return run, p, saved.check(p.data)
}

func (s *pinnedSeries) pinRequest() api.PinBackup {
	return api.PinBackup{Volume: lab.ClusterVolume, From: s.folder, Point: s.pinned.name}
}

func (s *pinnedSeries) pinSecondIncrement() error {
	for range 3 {
		run, p, err := s.addPoint("all")
		if err != nil {
			return err
		}
		s.pinned, s.file = p, filepath.Join(s.folder, run.Point.Images[0].File)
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
	r := api.MapBackup{Image: fullName(s.image.name), From: s.folder, Point: s.pinned.name,
		Allow: []string{host.initiator()}, NoCHAP: true}
	err := s.try(func(ctx context.Context, c *api.Client) (err error) {
		mapping, err = c.MapBackup(ctx, r)
		return err
	})
	if err != nil {
		return err
	}
	before, err := os.ReadFile(s.file)
	if err != nil {
		return err
	}
	if _, _, err := s.addPoint("1 last"); err != nil {
		return err
	}
	host.target = mapping.Target
	n := s.nodes[slices.IndexFunc(s.nodes, func(n *node) bool { return n.Name == mapping.Node })]
	data, err := host.send(n, 0, readCommand(sectorRange{0, len(s.pinned.data[0]) / sectorSize}))
	if err != nil {
		return err
	}
	// A mapping warns if a fault has kept it from pinning the point.
	unpinned := slices.ContainsFunc(mapping.Warnings, func(w string) bool { return strings.Contains(w, "not pinned") })
	if after, err := os.ReadFile(s.file); err != nil || !unpinned && !bytes.Equal(before, after) {
		return errors.Join(fmt.Errorf("%s has changed while it was mapped", s.file), err)
	}
	return s.pinned.check(0, data)
}

func (s *pinnedSeries) expireOthers() error {
	run, _, err := s.addPoint("1 last")
	if err != nil {
		return err
	}
	listed, err := s.listPoints(s.folder)
	if err != nil {
		return err
	}
	if len(run.Warnings) == 0 && len(listed) != 2 {
		return fmt.Errorf("want the pinned and the newest restore point, got %+v", listed)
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

func endMappings(ctx context.Context, c *api.Client) error {
	mappings, err := c.BackupMappings(ctx)
	for _, m := range mappings {
		err = errors.Join(err, c.UnmapBackup(ctx, m.ID, true))
	}
	return err
}

// unpin also ends the mappings again, because a node that was away may return with a mapping.
func (s *pinnedSeries) unpin() error {
	return s.demand("unpin "+s.pinned.name, func(ctx context.Context, c *api.Client) error {
		if err := endMappings(ctx, c); err != nil {
			return err
		}
		unpinned, err := c.UnpinBackup(ctx, s.pinRequest())
		if err == nil && len(unpinned.Warnings) > 0 {
			return api.Errorf(api.Busy, "%s", unpinned.Warnings[0])
		}
		return err
	})
}
