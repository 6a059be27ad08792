package model

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// defragmentDelay lets background passes run beside all operations and faults.
const defragmentDelay = 500 * time.Millisecond

// checkBackgroundPasses counts the passes that have rewritten a part of an image. A long run must have some.
func (r *modelRun) checkBackgroundPasses() error {
	var passes int
	err := r.query("read the log", func(ctx context.Context) error {
		passes = 0
		return r.nodes[0].API.Log(ctx, "", false, func(e api.Event) error {
			if e.Kind == "image.defragmented" {
				passes++
			}
			return nil
		})
	})
	r.logf("%d background passes have defragmented an image", passes)
	if err == nil && passes == 0 && isLongRun() {
		return errors.New("no image was defragmented in the background")
	}
	return err
}

func (w *worker) changeUnit() error {
	return w.setUnit(oneOf(w.random, []int64{4 << 10, 16 << 10, 64 << 10, 64 << 10, mib}))
}

func (w *worker) setUnit(bytes int64) error {
	unit := api.SetAllocationUnit{Bytes: bytes}
	return w.demand(fmt.Sprint("set the unit to ", unit.Bytes), func(ctx context.Context, c *api.Client) error {
		_, err := c.SetAllocationUnit(ctx, lab.ClusterVolume, unit)
		return err
	})
}

// heal rewrites an image with a crowded region, whose blocks a snapshot has got or is still getting.
func (w *worker) heal() error {
	return w.withAnyImage(func(im *image) error {
		if err := w.crowd(im); err != nil {
			return err
		}
		s, instant, err := w.takeSnapshot(im)
		if err != nil {
			return err
		}
		healed := w.rewrite(im, true)
		if tolerable(healed) {
			if err := w.keepSnapshot(s, instant); err != nil {
				return err
			}
		}
		return healed
	})
}

// crowd leaves a region with nothing but a few blocks, close together and with holes between them.
func (w *worker) crowd(im *image) error {
	const blocks = 7
	region := sectorRange{(1 + w.random.IntN(leastSize/mibSectors-1)) * mibSectors, mibSectors}
	return claimed(im, region, func() error {
		data := sectorRange{region.first, blocks * blockSectors}
		err := inTurn(
			func() error { return w.write(w.node(), im, data) },
			func() error {
				return w.unmap(w.node(), im, sectorRange{data.first + data.count, region.count - data.count})
			})
		for i := 1; i < blocks && err == nil; i += 2 {
			err = w.unmap(w.node(), im, sectorRange{region.first + i*blockSectors, blockSectors})
		}
		return err
	})
}
