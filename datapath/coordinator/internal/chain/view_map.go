package chain

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// Extent describes the start of r, which is made of sectors: as a Hole, as Shared with the place of its data on the device,
// or as Withheld if the file system does not tell that place. Calls with ascending offsets are cheapest, and r bounds
// what is read of the image's own extent map.
func (v *View) Extent(ctx context.Context, r layout.Range) (e layout.Extent, err error) {
	err = v.locked(ctx, func() error {
		for done := false; !done && err == nil; {
			if e, done, err = v.tryExtent(r); !done && err == nil {
				err = v.catchUp(ctx)
			}
		}
		return err
	})
	return e, err
}

// tryExtent returns done == false if it has looked at base, after which the layers have to be asked again.
func (v *View) tryExtent(r layout.Range) (e layout.Extent, done bool, err error) {
	e, l, err := firstOf(v.layers, r, true)
	if err != nil || l != nil {
		return e, true, err
	}
	inBase, ok := v.baseMap.find(r.Off)
	if !ok {
		return e, false, v.baseMap.load(v.base.File, r.Align(v.point.chain.store.fs.BlockSize()))
	}
	e = inBase.Clip(r.Off, e.End())
	if !e.State.Zero() {
		if e.State == layout.Written {
			e.State = layout.Shared
		}
		return e, true, nil
	}
	done, err = v.confirmHole(e.Range())
	return layout.Extent{FileOff: e.FileOff, Len: e.Len, State: layout.Hole}, done, err
}

// confirmHole checks by NextData that base reads as zeroes in r. It returns false if a write has filled a part since.
func (v *View) confirmHole(r layout.Range) (bool, error) {
	if v.noData.Contains(r) {
		return true, nil
	}
	next, err := filesystem.NextData(v.base.File, r)
	if err != nil {
		return false, filesystem.AsReadError(err)
	}
	if next >= r.End() {
		v.noData = r
		return true, nil
	}
	ch := v.point.chain
	data, err := ch.store.fs.FindData(v.base.File, r, func() error { return nil })
	if err != nil || data.Len == 0 {
		return true, filesystem.AsReadError(err)
	}
	if v.generation != ch.generation.Load() {
		return false, nil
	}
	for _, l := range v.layers {
		l.forget()
	}
	_, l, err := firstOf(v.layers, layout.Range{Off: data.Off, Len: 1}, false)
	if err == nil && l == nil {
		err = filesystem.AsReadError(fmt.Errorf("%w: the image has data at offset %d, but its extent map shows none", unix.EIO, data.Off))
	}
	return false, err
}

// Related reports whether two Views are of one image.
func (v *View) Related(other *View) bool { return v.point.chain == other.point.chain }

// NextDifference returns the first range within r in which the View may differ from a Related View, or from Base if other
// is nil. The result is empty, and at the end of r, if there is none. It reads only the layers between the two.
func (v *View) NextDifference(ctx context.Context, other *View, r layout.Range) (found layout.Range, err error) {
	if other != nil && other.point.number < v.point.number {
		return other.NextDifference(ctx, v, r)
	}
	err = v.locked(ctx, func() error {
		between := v.layers
		if other != nil {
			if i := slices.IndexFunc(between, func(l *layerReader) bool { return l.first >= other.point.number }); i >= 0 {
				between = between[:i]
			}
		}
		for found = from(r, r.End()); r.Len > 0; {
			e, l, err := firstOf(between, r, true)
			if err != nil || l != nil {
				found = e.Range()
				return err
			}
			r = from(r, e.End())
		}
		return nil
	})
	return found, err
}

// findDataBuffer is the size of FindData's reads.
const findDataBuffer = 64 << 10

// FindData is filesystem.Mount.FindData for the View.
func (v *View) FindData(ctx context.Context, r layout.Range) (layout.Range, error) {
	store := v.point.chain.store
	r = r.Intersect(layout.Range{Len: v.size})
	buf := filesystem.AlignedBuffer(findDataBuffer)
	for rest := r.Align(store.fs.BlockSize()); r.Len > 0 && rest.Len > 0; {
		e, err := v.Extent(ctx, rest)
		if err != nil {
			return layout.Range{}, err
		}
		next := e.End()
		if !e.State.Zero() {
			read := layout.Range{Off: e.FileOff, Len: min(e.Len, findDataBuffer)}
			if err := v.ReadAt(ctx, buf[:read.Len], read.Off); err != nil {
				return layout.Range{}, err
			}
			part := read.Intersect(r)
			if i := slices.IndexFunc(buf[part.Off-read.Off:][:part.Len], func(b byte) bool { return b != 0 }); i >= 0 {
				return from(e.Range(), part.Off+int64(i)).Intersect(r), nil
			}
			next = read.End()
		}
		if err := store.host.Step(ctx); err != nil {
			return layout.Range{}, err
		}
		rest = from(rest, next)
	}
	return layout.Range{}, nil
}
