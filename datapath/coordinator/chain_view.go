package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// readView reads r of a stub's content. It holds no range, since the view may have to wait for an extent map.
func (im *image) readView(ctx context.Context, r layout.Range, p []byte) error {
	if im.sectorAligned(r) && filesystem.IsAligned(p) {
		return im.view.ReadAt(ctx, p, r.Off)
	}
	blocks := r.Align(int64(im.c.dev.LogicalBlock))
	whole := filesystem.AlignedBuffer(int(blocks.Len))
	if err := im.view.ReadAt(ctx, whole, blocks.Off); err != nil {
		return err
	}
	copy(p, whole[r.Off-blocks.Off:])
	return nil
}

// These bound the extents that one answer of mappedInView joins. A hole may stand for hundreds of unwritten extents.
const (
	maxMappedInView = 1024
	maxHolesInView  = 16
)

// mappedInView is protocol.Mapped for a stub's content.
func (im *image) mappedInView(ctx context.Context, off int64) (mapped bool, n int64, err error) {
	at, end := off/layout.Sector*layout.Sector, layout.Sectors(im.view.Size())
	for i := 0; i < maxMappedInView && (mapped || i < maxHolesInView) && at < end; i++ {
		e, err := im.view.Extent(ctx, layout.Range{Off: at, Len: end - at})
		if err != nil {
			return true, 0, err
		}
		if i > 0 && mapped == e.State.Zero() {
			break
		}
		mapped = !e.State.Zero()
		at = e.End()
	}
	return mapped, at - off, nil
}

// cloneView is CloneFile for a stub's content. It clones the image as it is now, and then puts back what has been
// saved.
func (c *Coordinator) cloneView(ctx context.Context, view *chain.View, target *os.File) error {
	if err := c.vol.WithoutNames(func() error { return view.AwaitMaps(c.term.Ctx) }); err != nil {
		return err
	}
	defer c.unshare.recheckFile(view.BaseID()) // the clone has given up the blocks that were changed since
	if err := (host{c}).CloneFile(ctx, view.Base(), target); err != nil {
		return err
	}
	c.fs.CrashPoint("base cloned")
	return c.vol.WithoutNames(func() error { return view.FillClone(c.term.Ctx, target) })
}

// HasChains reports whether the volume has copy-before-write snapshots, or remains that keep release 0.7 from mounting it.
// It only reads memory.
func (c *Coordinator) HasChains() bool { return !c.vol.Chains.Empty() || c.vol.Chains.Token() != "" }

// maxConversionRounds bounds how often ConvertSnapshots looks for snapshots that have been copied or renamed meanwhile.
const maxConversionRounds = 8

// ConvertSnapshots makes each copy-before-write snapshot a plain file with the same ID, as an eject requires.
// Images and snapshots stay in use, and an interrupted conversion can be repeated. Options.CopyBeforeWrite must
// return false. It returns ErrDamaged if damaged snapshots are left, and ErrInUse if a converted snapshot is still open.
// progress may be nil.
func (c *Coordinator) ConvertSnapshots(ctx context.Context, progress func(done, total int)) (err error) {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	if err := c.term.AwaitBarrier(ctx); err != nil {
		return err
	}
	done := 0
	for range maxConversionRounds {
		stubs, damaged, err := c.listStubs(ctx)
		if err != nil {
			return err
		}
		if len(stubs) == 0 {
			return c.endConversion(ctx, damaged)
		}
		for i, s := range stubs {
			if progress != nil {
				progress(done, done+len(stubs)-i)
			}
			if err := c.convertStub(ctx, s); err != nil {
				return catalog.ExplainOf("snapshot "+s.Path+"@"+s.Name, "convert", err)
			}
			done++
			c.vol.Steps.Count(s.ID)
		}
		if progress != nil {
			progress(done, done)
		}
	}
	return fmt.Errorf("convert snapshots: the volume %w: new copy-before-write snapshots keep appearing", ErrInUse)
}

// listStubs returns the stubs that can be converted, and the others. It publishes snapshots without stubs.
func (c *Coordinator) listStubs(ctx context.Context) (stubs, damaged []protocol.Snapshot, err error) {
	for _, s := range c.unfinished.all() {
		if s.hasStubs {
			if err := c.finishSnapshot(ctx, s); err != nil {
				return nil, nil, err
			}
		}
	}
	names, err := c.vol.Snapshots.ChainedNames()
	for _, name := range names {
		own, err := c.publishUnlessChained(name)
		if err = errors.Join(err, c.term.CheckActive(ctx)); err != nil {
			return nil, nil, catalog.ExplainOf("snapshot "+name, "convert", err)
		}
		for _, s := range own {
			if s.Damaged != "" {
				damaged = append(damaged, s)
			} else {
				stubs = append(stubs, s)
			}
		}
	}
	return stubs, damaged, err
}

// publishUnlessChained returns the stubs of a snapshot, or moves it among the plain snapshots if it has none.
func (c *Coordinator) publishUnlessChained(name string) ([]protocol.Snapshot, error) {
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	images, err := c.vol.Snapshots.ListWhole(name)
	if errors.Is(err, os.ErrNotExist) || err == nil && c.unfinished.named(name) != nil {
		return nil, nil
	}
	stubs := slices.DeleteFunc(c.vol.ExaminePoints(images), func(s protocol.Snapshot) bool { return !s.CopyBeforeWrite })
	if err != nil || len(stubs) > 0 {
		return stubs, err
	}
	return nil, c.vol.Snapshots.Publish(name, false)
}

// convertStub fills a stub with its content, and detaches it. A clone of the view comes first, so that the stub keeps its
// size throughout. It does nothing if the stub has gone or moved.
func (c *Coordinator) convertStub(ctx context.Context, s protocol.Snapshot) error {
	c.conversionMu.Lock()
	defer c.conversionMu.Unlock()
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	f, st, err := c.vol.Snapshots.OpenImage(s.Name, s.Path)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	view, err := c.vol.Chains.OpenView(f, st)
	if view == nil {
		return err
	}
	defer view.Close()
	stub, err := c.fs.Reopen(f, unix.O_RDWR|unix.O_DIRECT)
	if err != nil {
		return err
	}
	defer func() { _ = stub.Close() }()
	err = c.vol.Tree.WithScratchFile(func(plain *os.File) error {
		if err := c.cloneView(ctx, view, plain); err != nil {
			return err
		}
		return c.vol.WithoutNames(func() error { return c.fillStub(ctx, plain, stub) })
	})
	if err != nil {
		return err
	}
	c.fs.CrashPoint("stub filled")
	if err := c.vol.Snapshots.SetComplete(stub); err != nil {
		return err
	}
	return c.vol.Chains.Detach(stub, st.ID)
}

// fillStub durably makes stub a clone of plain. An interrupted conversion has left only blocks with the same content.
func (c *Coordinator) fillStub(ctx context.Context, plain, stub *os.File) error {
	k, err := c.clones.New(plain, stub)
	if err = errors.Join(err, filesystem.SyncFile(plain)); err != nil {
		return err
	}
	defer k.Stop()
	if err := k.AwaitMaps(ctx); err != nil {
		return err
	}
	if err := k.Start(); err != nil {
		return err
	}
	return errors.Join(k.Finish(ctx), filesystem.SyncFile(stub))
}

// maxNamedSnapshots bounds the snapshots that a message names.
const maxNamedSnapshots = 5

// endConversion waits until the chains are gone, and then removes their token.
func (c *Coordinator) endConversion(ctx context.Context, damaged []protocol.Snapshot) error {
	names := map[bool][]string{}
	for _, s := range damaged {
		names[s.Unverified] = append(names[s.Unverified], s.Path+"@"+s.Name)
	}
	if n := len(names[false]); n > 0 {
		return fmt.Errorf("a snapshot %w and cannot be converted: delete %s (%d in all)",
			ErrDamaged, strings.Join(names[false][:min(n, maxNamedSnapshots)], ", "), n)
	}
	if n := len(names[true]); n > 0 {
		return fmt.Errorf("a snapshot %w, and would pass for good after a conversion: %s (%d in all)",
			ErrUnverified, strings.Join(names[true][:min(n, maxNamedSnapshots)], ", "), n)
	}
	if err := c.cleaner.CleanAll(ctx); err != nil {
		return fmt.Errorf("remove the snapshot chains: %w", err)
	}
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	switch {
	case !c.vol.Chains.Empty():
		return fmt.Errorf("a converted snapshot %w: unmap it or let its backup end, and convert again", ErrInUse)
	case c.vol.Chains.Token() == "":
		return nil
	}
	if err := c.vol.Chains.RemoveCleanEnd(); err != nil {
		return err
	}
	return c.claim.RemoveToken()
}
