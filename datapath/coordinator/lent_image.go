package coordinator

import (
	"context"
	"errors"
	"os"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/defrag"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// lentImage gives the parts access to an open image. Each part declares the methods that it needs.
type lentImage struct{ im *image }

func (l lentImage) ID() protocol.ImageID { return l.im.id }
func (l lentImage) File() *os.File       { return l.im.file }
func (l lentImage) Name() string         { return l.im.name() }
func (l lentImage) Spreads() bool        { return l.im.fork.spreads() }
func (l lentImage) Shares() bool         { return l.im.shares.Load() }

func (l lentImage) SkipSaved(ctx context.Context) bool {
	found, _ := l.im.saver.writer.Load().SkipSaved(ctx) // the next failed change tries again
	if found {
		l.im.c.term.Go(func() { _ = l.im.saver.end(ctx) }) // grants those units
	}
	return found
}

func (l lentImage) Size() int64      { return l.im.size() }
func (l lentImage) ReadOnly() bool   { return l.im.readOnly }
func (l lentImage) HasHolders() bool { return l.im.holderCount() > 0 }

func (l lentImage) CheckSharing(ctx context.Context) error { return l.im.checkSharing(ctx) }
func (l lentImage) AwaitWarm(ctx context.Context) error    { return l.im.mapLoader.await(ctx) }
func (l lentImage) PrepareSharing(ctx context.Context) (func(), error) {
	return l.im.fork.prepareSharing(ctx)
}
func (l lentImage) Pread(p []byte, off int64) error   { return l.im.pread(p, off) }
func (l lentImage) Save(ranges ...layout.Range) error { return l.im.saver.save(ranges...) }

func (l lentImage) Change(ctx context.Context, r layout.Range, fn func() (effect.Kind, error)) error {
	return l.im.change(ctx, r, fn)
}

func (l lentImage) GiveUpInSteps(r layout.Range, change func(part layout.Range) error) error {
	return l.im.giveUpInSteps(r, change)
}

func (l lentImage) LeavesSpareBlocks() bool {
	l.im.mu.Lock()
	defer l.im.mu.Unlock()
	return l.im.fork.wide
}

func (l lentImage) KeepOpen(ctx context.Context, work func(context.Context) error) error {
	im := l.im
	ctx = context.WithValue(ctx, optionalWork{}, true)
	im.defragmenting.Store(true)
	err := im.withoutNames(ctx, func() error { return work(ctx) })
	im.defragmenting.Store(false)
	return errors.Join(err, im.c.closeIfUnused(ctx, im))
}

func (l lentImage) DropFlagAfterPass(ctx context.Context) error {
	im := l.im
	if im.c.fs.Type() != filesystem.XFS {
		return nil
	}
	if n, err := filesystem.MappedExtents(im.file); err != nil || n > reflink.MaxFlagExtents {
		return err
	}
	if err := im.load.require(ctx, layout.Range{Len: im.size()}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, defrag.MaxWait)
	defer cancel()
	return im.locks.freezeMapping(ctx, protocol.Everywhere, func() error {
		if im.isCloned() {
			return nil
		}
		if cleared, err := im.clearReflinkFlag(); !cleared || err != nil {
			return err
		}
		lacksFlag := im.c.fs.LacksReflinkFlag(im.file)
		im.mu.Lock()
		defer im.mu.Unlock()
		if lacksFlag && im.fork.sharers == 0 {
			im.shares.Store(false)
			im.load.assumed = false
		}
		return nil
	})
}

func (l lentImage) StartPoints(points []*chain.Pending) error { return l.im.saver.startPoints(points) }
func (l lentImage) KeepTimes() error                          { return l.im.saver.keepTimes() }

func (l lentImage) AwaitChanges(ctx context.Context) error {
	return l.im.locks.withShared(ctx, protocol.Everywhere, func() error { return nil })
}

func (l lentImage) ChangeAll(ctx context.Context, first func() error, fn func() (effect.Kind, error)) error {
	return l.im.changeAfter(ctx, &protocol.Op{Range: protocol.Everywhere}, first, fn)
}
