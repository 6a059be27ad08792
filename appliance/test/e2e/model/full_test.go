package model

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// fillVolume takes all free space, until a write of its own has been refused for the lack of it.
func (w *worker) fillVolume() error {
	if !w.filling.TryLock() {
		return errSkipped
	}
	defer w.filling.Unlock()
	fillers, err := w.createFillers()
	if err == nil {
		err = w.writeUntilFull()
	}
	for _, name := range fillers {
		if err := w.deleteImage(name); err != nil {
			return err
		}
	}
	return err
}

// createFillers returns the names of all images that it may have made.
func (w *worker) createFillers() (names []string, err error) {
	const maxFillers, leftOver = 4, mib
	for range maxFillers {
		var v api.VolumeDetail
		err := w.try(func(ctx context.Context, c *api.Client) (err error) {
			v, err = c.Volume(ctx, lab.ClusterVolume)
			return err
		})
		if err != nil || v.Free < 2*leftOver {
			return names, err
		}
		name := fmt.Sprintf("filler-%d.img", w.nextVersion())
		names = append(names, name)
		r := api.CreateImage{Image: fullName(name), Size: (v.Free - leftOver) / mib * mib, Thick: true}
		if err := w.try(createOrder(r), api.Full); err != nil {
			return names, err
		}
	}
	return names, nil
}

// writeUntilFull makes long writes, which can fail part of the way, to holes and shared blocks.
func (w *worker) writeUntilFull() error {
	const maxWrites, stayFull = 24, 500 * time.Millisecond
	for range maxWrites {
		n, im := w.node(), oneOf(w.random, w.images())
		s := sectorRange{w.span(im).first / mibSectors * mibSectors, mibSectors}
		err := claimed(im, s, func() error { return w.write(n, im, s) })
		if errors.Is(err, errNoSpace) {
			w.sleep(stayFull)
			return w.readEverywhere(im, s)
		}
		if !tolerable(err) {
			return err
		}
	}
	return errSkipped
}
