package model

import (
	"fmt"
	"time"

	"lunar/appliance/api"
)

func (r *modelRun) newImageName(kind string) string {
	return fmt.Sprintf("%s-%d.img", kind, r.nextVersion())
}

func cloneOrder(from, to string) apiCall {
	return createOrder(api.CreateImage{Image: fullName(to), From: fullName(from)})
}

func (w *worker) cloneImage() error {
	return w.withAnyImage(func(im *image) error {
		name := w.newImageName("clone")
		c, err := w.capture("clone to "+name, []*image{im}, cloneOrder(im.name, name), api.Exists)
		if err != nil {
			return err
		}
		return w.adopt(name, im, func(data []byte) error { return c.check([][]byte{data}) })
	})
}

func (w *worker) cloneSnapshot() error {
	return w.withSnapshot(func(s *snapshot) error {
		name := w.newImageName("clone")
		if err := w.demand("clone to "+name, cloneOrder(s.images[0].name+"@"+s.name, name), api.Exists); err != nil {
			return err
		}
		return w.adopt(name, s.images[0], func(data []byte) error { return s.check(0, data) })
	})
}

// adopt maps a new copy of source and checks its content. It then takes part like any other image.
func (w *worker) adopt(name string, source *image, check func([]byte) error) error {
	im, began := &image{lun: w.luns.take()}, time.Now()
	naa, err := w.mapLUN(name, im.lun)
	if err != nil {
		return err
	}
	data, err := w.download(im.lun)
	if err != nil {
		return err
	}
	if err := check(data); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	im.disk, im.size, im.naa = w.model.newDisk(name, capacity, data), len(data)/sectorSize, naa
	im.source = source.disk
	im.note("made of "+source.name, began)
	w.clones.add(im)
	return w.retireClones()
}

// retireClones deletes the oldest clones. Their order stays locked, so no operator takes them again.
func (w *worker) retireClones() error {
	all := w.clones.list()
	for _, im := range all[:max(0, len(all)-maxClones)] {
		if !im.order.TryLock() {
			continue
		}
		w.clones.take(im)
		err := inTurn(
			func() error { return w.verify(im, w.node) },
			func() error { return w.withdraw(im) },
			func() error { return w.deleteImage(im.name) })
		if err != nil {
			return err
		}
		w.luns.release(im.lun)
	}
	return nil
}
