package model

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const protectedSize = 2 * mibSectors

// protectedImage is an image with snapshots and backups that only one fault uses. That fault damages it, so no other
// worker needs an excuse.
type protectedImage struct {
	*pinnedSeries
	taken []*snapshot
}

// newProtectedImage makes an image that is full of data, and has a pinned restore point and two snapshots. They all
// differ within the first MiB, and share the second.
func (w *worker) newProtectedImage(name string) (*protectedImage, error) {
	im, err := w.createImage(imageOrigin{name: name, thick: w.oneIn(3)}, protectedSize, protectedSize)
	if err != nil {
		return nil, err
	}
	series := &pinnedSeries{worker: w, image: im, folder: filepath.Join(w.backups, "protected")}
	p := &protectedImage{pinnedSeries: series}
	return p, inTurn(
		func() error { return os.MkdirAll(p.folder, 0o700) },
		func() error { return p.apply((*worker).write, im.all()) },
		p.pinSecondIncrement,
		p.writeToFirstMiB, p.addSnapshot,
		p.writeToFirstMiB, p.addSnapshot,
		p.writeToFirstMiB)
}

// apply repeats a change until it is acknowledged.
func (p *protectedImage) apply(change sectorChangeFunc, s sectorRange) error {
	return p.insist(fmt.Sprint("change ", s, " of ", p.image.name), func() error {
		return change(p.worker, p.node(), p.image, s)
	})
}

func (p *protectedImage) writeToFirstMiB() error {
	return p.apply((*worker).write, sectorRange{p.random.IntN(mibSectors/blockSectors) * blockSectors, blockSectors})
}

func (p *protectedImage) addSnapshot() error {
	s := &snapshot{name: fmt.Sprint("s", p.nextVersion()), images: []*image{p.image}}
	c, err := p.capture("snapshot "+s.name, s.images, func(ctx context.Context, c *api.Client) error {
		_, err := c.CreateSnapshot(ctx, api.CreateSnapshot{Name: s.name, Images: namesOf(s.images)})
		return err
	}, api.Exists)
	if err != nil {
		return err
	}
	data, err := p.readSnapshot(s, 0)
	if err != nil {
		return err
	}
	s.data = [][]byte{data}
	p.taken = append(p.taken, s)
	return c.check(s.data)
}

func (p *protectedImage) deleteNewestSnapshot() error {
	s := p.taken[len(p.taken)-1]
	p.taken = p.taken[:len(p.taken)-1]
	return p.demand("delete snapshot "+s.name, func(ctx context.Context, c *api.Client) error {
		return c.DeleteSnapshot(ctx, lab.ClusterVolume+"@"+s.name, true)
	}, api.NotFound)
}

func (p *protectedImage) verifyEverywhere() error {
	for _, n := range p.nodes {
		if err := p.verify(p.image, func() *node { return n }); err != nil {
			return err
		}
	}
	return nil
}

// remove compares the image and its pinned point for the last time, and deletes all that belongs to it.
func (p *protectedImage) remove() error {
	err := inTurn(p.verifyEverywhere, p.expireOthers, p.unpinPoint, func() error { return p.deleteAllPoints(p.folder) })
	for err == nil && len(p.taken) > 0 {
		err = p.deleteNewestSnapshot()
	}
	if err != nil {
		return err
	}
	defer p.luns.release(p.image.lun)
	return inTurn(func() error { return p.withdraw(p.image) }, func() error { return p.deleteImage(p.image.name) })
}

// unpinPoint is unpin, but leaves the mappings of the other workers alone.
func (p *protectedImage) unpinPoint() error {
	return p.demand("unpin "+p.pinned.name, func(ctx context.Context, c *api.Client) error {
		_, err := c.UnpinBackup(ctx, p.pinRequest())
		return err
	})
}
