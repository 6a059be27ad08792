package model

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// orderLimit bounds a call of the API. It outlasts every fault, so that no call which the worker has
// given up can still run.
const orderLimit = 3 * time.Minute

// apiCall is a call of the API.
type apiCall func(context.Context, *api.Client) error

// try sends an order to any node. An error with one of the codes in done means that an earlier try
// has succeeded.
func (w *worker) try(o apiCall, done ...api.Code) error {
	ctx, cancel := context.WithTimeout(w.ctx, orderLimit)
	defer cancel()
	err := o(ctx, w.node().API)
	switch code := api.CodeOf(err); {
	case err == nil, slices.Contains(done, code):
		return nil
	case code == api.Invalid, code == api.Refused, ctx.Err() != nil:
		return err
	default:
		if code == api.Failed {
			w.logf("%v", err)
		}
		return fmt.Errorf("%w: %w", setback("API: "+code), err)
	}
}

// demand repeats an order until it has succeeded, so that the model knows its outcome.
func (w *worker) demand(what string, o apiCall, done ...api.Code) error {
	return w.insist(what, func() error { return w.try(o, done...) })
}

// withImage runs do as the only operator of an image.
func withImage(im *image, do func(*image) error) error {
	if !im.order.TryLock() {
		return errSkipped
	}
	defer im.order.Unlock()
	return do(im)
}

func (w *worker) withAnyImage(do func(*image) error) error {
	return withImage(oneOf(w.random, w.images()), do)
}

// mapLUN maps an image or a snapshot of one, and returns its NAA.
func (w *worker) mapLUN(name string, lun uint16) ([]byte, error) {
	var naa string
	err := w.demand("map "+name, func(ctx context.Context, c *api.Client) error {
		order := api.Map{Image: w.volume + "/" + name, LUN: &lun, Reuse: true, Share: true} // see steadyTarget
		mapped, err := c.Map(ctx, lab.ClusterTarget, order)
		if naa = mapped.NAA; err == nil {
			return nil
		}
		targets, _ := c.Targets(ctx) // an earlier try may have done it
		for _, t := range targets {
			if i := slices.IndexFunc(t.LUNs, func(l api.LUN) bool { return l.Number == lun }); i >= 0 {
				naa = t.LUNs[i].NAA
				return nil
			}
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return hex.DecodeString(naa)
}

func (w *worker) unmapLUN(lun uint16) error {
	return w.demand(fmt.Sprint("unmap LUN ", lun), func(ctx context.Context, c *api.Client) error {
		return c.UnmapLUN(ctx, lab.ClusterTarget, lun, true)
	}, api.NotFound)
}

func (w *worker) export(im *image) error {
	naa, err := w.mapLUN(im.name, im.lun)
	im.forgetCacheSetting()
	im.open(naa)
	return err
}

// withdraw unmaps an image once the changes that are under way have ended.
func (w *worker) withdraw(im *image) error {
	err := w.insist("wait for the changes of "+im.name, func() error {
		if !im.close() {
			return errSkipped
		}
		return nil
	})
	if err != nil {
		return err
	}
	return w.unmapLUN(im.lun)
}

// offline runs do while an image is not mapped, and compares all of it afterwards.
func (w *worker) offline(im *image, do func() error) error {
	began := time.Now()
	if err := w.withdraw(im); err != nil {
		return err
	}
	if err := errors.Join(do(), w.export(im)); err != nil {
		return err
	}
	im.note("unmapped and mapped again", began)
	return w.verify(im, w.node)
}

func (w *worker) mapAgain() error {
	return w.withAnyImage(func(im *image) error { return w.offline(im, func() error { return nil }) })
}

func (w *worker) resize(im *image, size int) error {
	r := api.ChangeImage{Size: int64(size) * sectorSize, Force: true}
	defer im.resizing(size)()
	return w.demand("resize "+im.name, func(ctx context.Context, c *api.Client) error {
		_, err := c.ChangeImage(ctx, fullName(im.name), r)
		return err
	})
}

// grow needs no change of the model, which has zeroes beyond the end.
func (w *worker) grow() error {
	return w.withAnyImage(func(im *image) error {
		was, began := im.all().count, time.Now()
		if was == capacity {
			return errSkipped
		}
		size := min(capacity, was+1+w.random.IntN(mibSectors))
		if err := w.resize(im, size); err != nil {
			return err
		}
		im.note(fmt.Sprintf("grown from %d to %d sectors", was, size), began)
		added := sectorRange{was, size - was}
		return w.insist("read what was added", func() error { return w.readEverywhere(im, added) })
	})
}

func (w *worker) shrink() error {
	return w.withAnyImage(func(im *image) error {
		was := im.all().count
		if was == leastSize {
			return errSkipped
		}
		size := max(leastSize, was-1-w.random.IntN(mibSectors))
		return w.offline(im, func() error {
			tail := repeated(zeroSector, was-size)
			return w.change(im, "shrink", size, tail, func() error { return w.resize(im, size) })
		})
	})
}

func (w *worker) defragment() error {
	return w.withAnyImage(func(im *image) error { return w.rewrite(im, false) })
}

// rewrite defragments an image, and succeeds only if it has moved something.
func (w *worker) rewrite(im *image, unshare bool) error {
	var result api.RepairResult
	began := time.Now()
	err := w.try(func(ctx context.Context, c *api.Client) (err error) {
		r := api.Repair{NoCheck: true, Defragment: []string{fullName(im.name)}, Unshare: unshare}
		result, err = c.RepairVolume(ctx, lab.ClusterVolume, r, func(api.RepairStep) {})
		return err
	})
	im.note(fmt.Sprintf("defragmentation (%+v, %v)", result.Defragmented, err), began)
	if err != nil {
		return err
	}
	if result.Defragmented[0].Moved == 0 {
		return errSkipped
	}
	return w.verify(im, w.node)
}

func createOrder(r api.CreateImage) apiCall {
	return func(ctx context.Context, c *api.Client) error {
		_, err := c.CreateImage(ctx, r)
		return err
	}
}

func (w *worker) deleteImage(name string) error {
	return w.demand("delete "+name, func(ctx context.Context, c *api.Client) error {
		return c.DeleteImage(ctx, fullName(name), true)
	}, api.NotFound)
}
