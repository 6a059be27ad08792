package chain

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// mergeable returns the neighbours without a point between them. It leaves a shorter layer alone, since the older
// layer would need a bit for each block beyond its end.
func (ch *chain) mergeable() (pairs [][2]layer) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	starts := map[int64]bool{}
	for _, p := range ch.points {
		starts[p.number] = true
	}
	for i := 1; i < len(ch.layers); i++ {
		older, younger := ch.layers[i-1], ch.layers[i]
		if !starts[younger.first] && !older.active() && !younger.active() &&
			older.last+1 == younger.first && older.span <= younger.span {
			pairs = append(pairs, [2]layer{older, younger})
		}
	}
	return pairs
}

// openWarm returns readers of the layers, whose extent maps the kernel has. The caller releases them.
func (ch *chain) openWarm(ctx context.Context, layers ...layer) ([]*layerReader, error) {
	readers, err := ch.openReaders(layers)
	for _, l := range readers {
		if err := ch.store.host.AwaitMap(ctx, l.file.File); err != nil {
			releaseAll(readers)
			return nil, err
		}
	}
	return readers, err
}

// merge gives older what only younger has (MergeAddsOnly), and then younger's numbers. The next prune removes younger.
func (ch *chain) merge(ctx context.Context, older, younger layer) error {
	readers, err := ch.openWarm(ctx, older, younger)
	if err != nil {
		return err
	}
	defer releaseAll(readers)
	s := ch.store
	target, err := s.fs.Open(ch.pathOf(older.name()), unix.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer func() { _ = target.Close() }()
	holes := pageUpdate{fs: s.fs, file: target, bitmapLayout: ch.bitmapLayoutOf(older)}
	if err := target.Truncate(holes.fileSize()); err != nil { // a crash may have left it empty
		return err
	}
	err = s.eachSaved(ctx, readers, layout.Range{Len: older.span}, func(e layout.Extent, l *layerReader) error {
		switch {
		case l == readers[0]:
			return nil
		case e.State == layout.Hole:
			return holes.add(e.Range())
		}
		return s.fs.WithReserve(func() error { return s.fs.CloneOver(target, l.file.File, e.Range()) })
	})
	if err == nil {
		s.fs.CrashPoint("layers merged")
		err = errors.Join(holes.flush(), filesystem.SyncFile(target))
	}
	if err != nil {
		return err
	}
	return ch.joinNumbers(older, younger)
}

func (ch *chain) joinNumbers(older, younger layer) error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	merged := older
	merged.last = younger.last
	rename := func(folder int) error { return unix.Renameat(folder, older.name(), folder, merged.name()) }
	if err := ch.store.fs.WithReserve(func() error { return ch.inFolder(rename) }); err != nil {
		return err
	}
	i := slices.Index(ch.layers, older)
	ch.setLayers(slices.Replace(slices.Clone(ch.layers), i, i+2, merged))
	return nil
}
