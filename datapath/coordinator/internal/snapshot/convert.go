package snapshot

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
	"lunar/datapath/protocol"
)

// cloneView is CloneFile for a stub's content. It clones the image as it is now, and then puts back what has been
// saved.
func (mgr *Manager) cloneView(ctx context.Context, view *chain.View, target *os.File) error {
	if err := mgr.vol.WithoutNames(func() error { return view.AwaitMaps(mgr.term.Ctx) }); err != nil {
		return err
	}
	defer mgr.sharing.RecheckFile(view.BaseID()) // the clone has given up the blocks that were changed since
	if err := mgr.host.CloneFile(ctx, view.Base(), target); err != nil {
		return err
	}
	mgr.fs.CrashPoint("base cloned")
	return mgr.vol.WithoutNames(func() error { return view.FillClone(mgr.term.Ctx, target) })
}

// HasChains reports whether the volume has copy-before-write snapshots, or remains that keep release 0.7 from mounting it.
// It only reads memory.
func (mgr *Manager) HasChains() bool { return !mgr.vol.Chains.Empty() || mgr.vol.Chains.Token() != "" }

// maxConversionRounds bounds how often ConvertSnapshots looks for snapshots that have been copied or renamed meanwhile.
const maxConversionRounds = 8

// ConvertSnapshots makes each copy-before-write snapshot a plain file with the same ID, as an eject requires.
// Images and snapshots stay in use, and an interrupted conversion can be repeated. Options.CopyBeforeWrite must
// return false. It returns ErrDamaged if damaged snapshots are left, and ErrInUse if a converted snapshot is still open.
// progress may be nil.
func (mgr *Manager) ConvertSnapshots(ctx context.Context, progress func(done, total int)) (err error) {
	if err := mgr.term.Enter(); err != nil {
		return err
	}
	defer mgr.term.Exit(&err)
	if err := mgr.term.AwaitBarrier(ctx); err != nil {
		return err
	}
	done := 0
	for range maxConversionRounds {
		stubs, damaged, err := mgr.listStubs(ctx)
		if err != nil {
			return err
		}
		if len(stubs) == 0 {
			return mgr.endConversion(ctx, damaged)
		}
		for i, s := range stubs {
			if progress != nil {
				progress(done, done+len(stubs)-i)
			}
			if err := mgr.convertStub(ctx, s); err != nil {
				return catalog.ExplainOf("snapshot "+s.Path+"@"+s.Name, "convert", err)
			}
			done++
			mgr.vol.Steps.Count(s.ID)
		}
		if progress != nil {
			progress(done, done)
		}
	}
	return fmt.Errorf("convert snapshots: the volume %w: new copy-before-write snapshots keep appearing",
		filesystem.ErrInUse)
}

// listStubs returns the stubs that can be converted, and the others. It publishes snapshots without stubs.
func (mgr *Manager) listStubs(ctx context.Context) (stubs, damaged []protocol.Snapshot, err error) {
	for _, s := range mgr.unfinished.all() {
		if s.hasStubs {
			if err := mgr.finishSnapshot(ctx, s); err != nil {
				return nil, nil, err
			}
		}
	}
	names, err := mgr.vol.Snapshots.ChainedNames()
	for _, name := range names {
		own, err := mgr.publishUnlessChained(name)
		if err = errors.Join(err, mgr.term.CheckActive(ctx)); err != nil {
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
func (mgr *Manager) publishUnlessChained(name string) ([]protocol.Snapshot, error) {
	mgr.vol.NamesMu.Lock()
	defer mgr.vol.NamesMu.Unlock()
	images, err := mgr.vol.Snapshots.ListWhole(name)
	if errors.Is(err, os.ErrNotExist) || err == nil && mgr.unfinished.named(name) != nil {
		return nil, nil
	}
	stubs := slices.DeleteFunc(mgr.vol.ExaminePoints(images), func(s protocol.Snapshot) bool {
		return !s.CopyBeforeWrite
	})
	if err != nil || len(stubs) > 0 {
		return stubs, err
	}
	return nil, mgr.vol.Snapshots.Publish(name, false)
}

// convertStub fills a stub with its content, and detaches it. A clone of the view comes first, so that the stub keeps its
// size throughout. It does nothing if the stub has gone or moved.
func (mgr *Manager) convertStub(ctx context.Context, s protocol.Snapshot) error {
	mgr.conversionMu.Lock()
	defer mgr.conversionMu.Unlock()
	mgr.vol.NamesMu.Lock()
	defer mgr.vol.NamesMu.Unlock()
	f, st, err := mgr.vol.Snapshots.OpenImage(s.Name, s.Path)
	if errors.Is(err, filesystem.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	view, err := mgr.vol.Chains.OpenView(f, st)
	if view == nil {
		return err
	}
	defer view.Close()
	stub, err := mgr.fs.Reopen(f, unix.O_RDWR|unix.O_DIRECT)
	if err != nil {
		return err
	}
	defer func() { _ = stub.Close() }()
	err = mgr.vol.Tree.WithScratchFile(func(plain *os.File) error {
		if err := mgr.cloneView(ctx, view, plain); err != nil {
			return err
		}
		return mgr.vol.WithoutNames(func() error { return mgr.fillStub(ctx, plain, stub) })
	})
	if err != nil {
		return err
	}
	mgr.fs.CrashPoint("stub filled")
	if err := mgr.vol.Snapshots.SetComplete(stub); err != nil {
		return err
	}
	return mgr.vol.Chains.Detach(stub, st.ID)
}

// fillStub durably makes stub a clone of plain. An interrupted conversion has left only blocks with the same content.
func (mgr *Manager) fillStub(ctx context.Context, plain, stub *os.File) error {
	k, err := mgr.clones.New(plain, stub)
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
func (mgr *Manager) endConversion(ctx context.Context, damaged []protocol.Snapshot) error {
	names := map[bool][]string{}
	for _, s := range damaged {
		names[s.Unverified] = append(names[s.Unverified], s.Path+"@"+s.Name)
	}
	if n := len(names[false]); n > 0 {
		return fmt.Errorf("a snapshot %w and cannot be converted: delete %s (%d in all)",
			chain.ErrDamaged, strings.Join(names[false][:min(n, maxNamedSnapshots)], ", "), n)
	}
	if n := len(names[true]); n > 0 {
		return fmt.Errorf("a snapshot %w, and would pass for good after a conversion: %s (%d in all)",
			chain.ErrUnverified, strings.Join(names[true][:min(n, maxNamedSnapshots)], ", "), n)
	}
	if err := mgr.cleaner.CleanAll(ctx); err != nil {
		return fmt.Errorf("remove the snapshot chains: %w", err)
	}
	mgr.vol.NamesMu.Lock()
	defer mgr.vol.NamesMu.Unlock()
	switch {
	case !mgr.vol.Chains.Empty():
		return fmt.Errorf("a converted snapshot %w: unmap it or let its backup end, and convert again",
			filesystem.ErrInUse)
	case mgr.vol.Chains.Token() == "":
		return nil
	}
	if err := mgr.vol.Chains.RemoveCleanEnd(); err != nil {
		return err
	}
	return mgr.claim.RemoveToken()
}
