package model

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// Bounds of what is kept, so that the volume runs full only on purpose.
const (
	maxSnapshots = 3
	maxClones    = 2
)

// snapshot is a snapshot or a restore point. Its first reading has fixed what it holds.
type snapshot struct {
	name   string
	images []*image // those of the chain come last
	data   [][]byte // of each image
}

// copyOf returns a model of the k-th image as the snapshot has it.
func (s *snapshot) copyOf(k int, name string) *disk {
	d := s.images[k].newDisk(name, len(s.images[k].sectors), s.data[k])
	d.source = s.images[k].disk
	return d
}

// check compares a further reading of the k-th image.
func (s *snapshot) check(k int, data []byte) error {
	d := s.copyOf(k, s.images[k].name+"@"+s.name)
	return d.watch(sectorRange{0, len(s.data[k]) / sectorSize}).checkRead(data)
}

func namesOf(images []*image) (names []string) {
	for _, im := range images {
		names = append(names, fullName(im.name))
	}
	return names
}

// capture runs an order that copies images, and returns all that they may have held meanwhile.
func (w *worker) capture(what string, images []*image, o apiCall, done ...api.Code) (copyWindows, error) {
	var c copyWindows
	for _, im := range images {
		c = append(c, im.watch(im.all()))
	}
	defer c.close()
	began := time.Now()
	err := w.demand(what, o, done...)
	for _, im := range images {
		im.note(what, began)
	}
	return c, err
}

// denseChainTime bounds how long the chain runs without pauses for one copy.
const denseChainTime = 500 * time.Millisecond

// besideDenseChain returns an order during whose beginning the chain runs without pauses.
func (r *modelRun) besideDenseChain(o apiCall) apiCall {
	return func(ctx context.Context, c *api.Client) error {
		dense, cancel := context.WithTimeout(ctx, denseChainTime)
		defer cancel()
		r.copying.Add(1)
		context.AfterFunc(dense, func() { r.copying.Add(-1) })
		time.Sleep(chainPause)
		return o(ctx, c)
	}
}

// readSnapshot maps the k-th image of a snapshot, reads it, and compares its holes with its data.
func (w *worker) readSnapshot(s *snapshot, k int) ([]byte, error) {
	name, lun := s.images[k].name+"@"+s.name, w.luns.take()
	if _, err := w.mapLUN(name, lun); err != nil {
		return nil, err
	}
	data, err := w.download(lun)
	if err != nil {
		return nil, err
	}
	mapped := &image{disk: w.model.newDisk(name, len(data)/sectorSize, data), lun: lun}
	if err := w.insist("holes of "+name, func() error { return w.checkHoles(w.node(), mapped, 0) }); err != nil {
		return nil, err
	}
	if err := w.unmapLUN(lun); err != nil {
		return nil, err
	}
	w.luns.release(lun)
	return data, nil
}

// takeSnapshot takes one of an image and of the chain. The worker is the image's operator.
func (w *worker) takeSnapshot(im *image) (*snapshot, copyWindows, error) {
	if all := w.snapshots.list(); len(all) >= maxSnapshots {
		if err := w.deleteSnapshot(all[0]); !tolerable(err) {
			return nil, nil, err
		}
	}
	s := &snapshot{name: fmt.Sprint("s", w.nextVersion()), images: []*image{im, w.chain[0], w.chain[1]}}
	take := w.besideDenseChain(func(ctx context.Context, c *api.Client) error {
		_, err := c.CreateSnapshot(ctx, api.CreateSnapshot{Name: s.name, Images: namesOf(s.images)})
		return err
	})
	c, err := w.capture("snapshot "+s.name, s.images, take, api.Exists)
	return s, c, err
}

// keepSnapshot reads a new snapshot and compares it with its cut.
func (w *worker) keepSnapshot(s *snapshot, c copyWindows) error {
	if err := w.countFormat(s); err != nil {
		return err
	}
	for k := range s.images {
		data, err := w.readSnapshot(s, k)
		if err != nil {
			return err
		}
		s.data = append(s.data, data)
	}
	if err := c.check(s.data); err != nil {
		return fmt.Errorf("snapshot %s: %w", s.name, err)
	}
	w.snapshots.add(s)
	return nil
}

func (w *worker) snapshotSome() error {
	return w.withAnyImage(func(im *image) error {
		s, c, err := w.takeSnapshot(im)
		if err != nil {
			return err
		}
		return w.keepSnapshot(s, c)
	})
}

// grantTime is how long after an allocation the other nodes can be granted its region.
const grantTime = 600 * time.Millisecond

// writeBesideShared overwrites a block beside one that was just unshared. XFS may have reserved a new
// place for both, and then moves a block that the other nodes have been granted.
func (w *worker) writeBesideShared() error {
	im := oneOf(w.random, w.originals)
	if !w.oneIn(3) {
		im = w.original(hintedImage)
	}
	region := sectorRange{(1 + w.random.IntN(leastSize/mibSectors-1)) * mibSectors, mibSectors}
	shared, own := sectorRange{region.first, blockSectors}, sectorRange{region.first + mibSectors/2, 16 * blockSectors}
	write := func(s sectorRange) func() error { return func() error { return w.write(w.node(), im, s) } }
	var s *snapshot
	var c copyWindows
	err := withImage(im, func(*image) error {
		return claimed(im, region, func() error {
			return inTurn(
				func() error { return w.unmap(w.node(), im, own) }, write(shared),
				func() (err error) { s, c, err = w.takeSnapshot(im); return err },
				write(own), write(shared),
				func() error { return w.seekGrants(w.nodesUp(), im, own) }, write(own),
				func() error { return w.readEverywhere(im, own) })
		})
	})
	if s != nil && tolerable(err) {
		if err := w.keepSnapshot(s, c); err != nil {
			return err
		}
	}
	return err
}

// readAcrossSnapshot has all nodes granted a region, which they keep for reading through a snapshot. A write then moves
// its blocks, and an UNMAP frees others, so a node that was not recalled would read old data.
func (w *worker) readAcrossSnapshot() error {
	im := oneOf(w.random, w.originals)
	region := sectorRange{(1 + w.random.IntN(leastSize/mibSectors-1)) * mibSectors, mibSectors}
	part := sectorRange{region.first, 16 * blockSectors}
	write := func() error { return w.write(w.node(), im, part) }
	read := func() error { return w.readEverywhere(im, part) }
	seekGrants := func() error { return w.seekGrants(w.nodesUp(), im, part) }
	var s *snapshot
	var c copyWindows
	err := withImage(im, func(*image) error {
		return claimed(im, region, func() error {
			return inTurn(
				write, seekGrants,
				func() (err error) { s, c, err = w.takeSnapshot(im); return err },
				read, write, read,
				seekGrants, // while the snapshot is unfinished, unless somebody has waited for it
				func() error { return w.unmap(w.node(), im, part) }, read)
		})
	})
	if s != nil && tolerable(err) {
		if err := w.keepSnapshot(s, c); err != nil {
			return err
		}
	}
	return err
}

// streamAfterSnapshot writes sequentially through all nodes, so that a chain saves ahead of the writes. That takes
// 32 units without a gap, so the snapshot gets the smallest unit, and other workers are kept out of the stream. The
// last window is mostly left saved but unchanged.
func (w *worker) streamAfterSnapshot() error {
	const bulk, singles, rest = 64 * blockSectors, 16 * blockSectors, 8 * blockSectors
	region := sectorRange{(1 + w.random.IntN(leastSize/mibSectors-1)) * mibSectors, bulk + singles + rest}
	var s *snapshot
	var c copyWindows
	return w.withAnyImage(func(im *image) error {
		stream := func(offset, count, piece int) func() error {
			return func() error { return w.stream(im, sectorRange{region.first + offset, count}, piece) }
		}
		takeChained := func() error {
			w.formats.setting.Lock()
			defer w.formats.setting.Unlock()
			return inTurn(
				w.useCopyBeforeWrite,
				func() error { return w.setUnit(blockSectors * sectorSize) },
				func() (err error) { s, c, err = w.takeSnapshot(im); return err },
				w.changeUnit,
				func() error { return w.setFormat(lab.ClusterVolume, w.someFormat()) })
		}
		err := claimed(im, region, func() error {
			return inTurn(
				stream(0, region.count, rest), // holes would need no save
				takeChained, stream(0, bulk, rest), stream(bulk, singles, blockSectors))
		})
		if s != nil && tolerable(err) {
			if err := w.keepSnapshot(s, c); err != nil {
				return err
			}
		}
		return err
	})
}

// stream writes claimed sectors piece by piece, in ascending order.
func (w *worker) stream(im *image, s sectorRange, piece int) error {
	for first := s.first; first < s.end(); first += piece {
		if err := w.write(w.node(), im, sectorRange{first, piece}); err != nil {
			return err
		}
	}
	return nil
}

// inTurn runs steps up to the first that fails.
func inTurn(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// seekGrants has nodes ask for s once its region has settled, and leaves time for the grants.
func (w *worker) seekGrants(nodes []*node, im *image, s sectorRange) error {
	w.sleep(grantTime)
	for range 2 {
		if err := w.readThrough(nodes, im, s); err != nil {
			return err
		}
		w.sleep(grantTime / 6)
	}
	return nil
}

// withSnapshot runs do as the only user of some snapshot.
func (w *worker) withSnapshot(do func(*snapshot) error) error {
	all := w.snapshots.list()
	if len(all) == 0 {
		return errSkipped
	}
	s := oneOf(w.random, all)
	if !w.snapshots.take(s) {
		return errSkipped
	}
	defer w.snapshots.add(s)
	return do(s)
}

func (w *worker) deleteSomeSnapshot() error {
	all := w.snapshots.list()
	if len(all) == 0 {
		return errSkipped
	}
	return w.deleteSnapshot(oneOf(w.random, all))
}

// compareSnapshots makes sure that snapshots have not changed.
func (w *worker) compareSnapshots(all []*snapshot) error {
	for _, s := range all {
		for k := range s.images {
			data, err := w.readSnapshot(s, k)
			if err == nil {
				err = s.check(k, data)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteSnapshot first makes sure that the snapshot has not changed.
func (w *worker) deleteSnapshot(s *snapshot) error {
	if !w.snapshots.take(s) {
		return errSkipped
	}
	if err := w.compareSnapshots([]*snapshot{s}); err != nil {
		return err
	}
	defer s.images[0].note("snapshot "+s.name+" deleted", time.Now())
	return w.demand("delete snapshot "+s.name, func(ctx context.Context, c *api.Client) error {
		return c.DeleteSnapshot(ctx, lab.ClusterVolume+"@"+s.name, true)
	}, api.NotFound)
}

func (w *worker) revert() error {
	return w.withSnapshot(func(s *snapshot) error {
		return withImage(s.images[0], func(im *image) error {
			return w.replaceContent(im, "revert to "+s.name, s.data[0], func(ctx context.Context, c *api.Client) error {
				_, err := c.Revert(ctx, fullName(im.name)+"@"+s.name, true)
				return err
			})
		})
	})
}

// replaceContent runs an order that gives an image that data and its size.
func (w *worker) replaceContent(im *image, what string, data []byte, o apiCall) error {
	size := len(data) / sectorSize
	contents := slices.Concat(sectorsOf(data), repeated(zeroSector, capacity-size))
	return w.offline(im, func() error {
		defer im.resizing(size)()
		return w.change(im, what, 0, contents, func() error { return w.demand(im.name+": "+what, o) })
	})
}
