package snapshot

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/protocol"
)

// errUnfinishable means that what a snapshot lacks can no longer be taken from its images.
var errUnfinishable = errors.New("it cannot be finished")

// Inherit takes over the snapshots that earlier terms left unfinished. It runs before any
// image is opened, and reads no extents. After an error no image may be changed.
func (mgr *Manager) Inherit() error {
	var names []string
	failure := chain.Retry(func() (err error) {
		names, err = mgr.vol.Snapshots.UnfinishedNames()
		return err
	})
	if failure != nil {
		failure = fmt.Errorf("list unfinished snapshots: %w", failure)
	}
	mgr.rescueSources()
	mgr.restoreUnverified()
	for _, name := range names {
		if err := mgr.inheritOrDiscard(name); err != nil {
			failure = errors.Join(failure, catalog.ExplainOf("unfinished snapshot "+name, "take over", err))
		}
	}
	if err := mgr.concludeInheritance(failure); err != nil {
		return err
	}
	mgr.FinishAll(mgr.opts.FinishDelay)
	return nil
}

// inheritOrDiscard adds a snapshot to the unfinished set, or removes it if a file that it needs is lost or damaged.
func (mgr *Manager) inheritOrDiscard(name string) error {
	var s *unfinishedSnapshot
	err := chain.Retry(func() error {
		s = &unfinishedSnapshot{name: name}
		err := mgr.inheritSnapshot(s)
		if err != nil {
			s.close()
		}
		return err
	})
	if errors.Is(err, errUnfinishable) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
		mgr.vol.Log.Error("unfinished snapshot discarded", "name", name, "err", err)
		mgr.discarded = append(mgr.discarded, name)
		return mgr.vol.Snapshots.Discard(protocol.NewKey(), name)
	}
	if err != nil {
		return err
	}
	mgr.unfinished.add(s)
	return nil
}

// concludeInheritance records whether this term keeps TargetTells. failure says why a snapshot was not taken over. Its
// images must stay usable, so this term is no heir then: the snapshot keeps its sources, and the first term that can
// read it finishes it as unverified.
func (mgr *Manager) concludeInheritance(failure error) error {
	if failure != nil {
		return mgr.claim.RenounceInheritance(failure)
	}
	if err := mgr.claim.AcceptInheritance(); err != nil {
		return err
	}
	var targets []protocol.ImageID
	for _, s := range mgr.unfinished.all() {
		for _, k := range s.clones {
			targets = append(targets, k.Into)
		}
	}
	if err := mgr.vol.Snapshots.ReleaseOtherSources(targets); err != nil {
		mgr.vol.Log.Warn("cannot release the source files of snapshots", "device", mgr.vol.Dev.Path, "err", err)
	}
	return nil
}

// rescueSources saves the images that only unfinished snapshots have kept from a repair's lost+found. Only the volume's
// marker proves that there was no repair, and so that a user has deleted such an image.
func (mgr *Manager) rescueSources() {
	if mgr.claim.Inheritance().Marked {
		return
	}
	if err := mgr.vol.Snapshots.RescueSources(mgr.vol.Chains.LinkAsLost); err != nil {
		mgr.vol.Log.Warn("cannot recover the image of an unfinished snapshot", "device", mgr.vol.Dev.Path, "err", err)
		mgr.vol.Chains.Freeze() // the marker stays unset, so that the next mount tries again
	}
}

// restoreUnverified follows a repair, which may have dropped the marks of unverified snapshots.
func (mgr *Manager) restoreUnverified() {
	if !mgr.claim.Inheritance().Repaired {
		return
	}
	if err := chain.Retry(mgr.vol.Snapshots.RestoreUnverified); err != nil {
		mgr.vol.Log.Warn("cannot check the marks of unverified snapshots", "device", mgr.vol.Dev.Path, "err", err)
		mgr.vol.Chains.Freeze() // the marker stays unset, so that the next mount tries again
	}
}

// DiscardedSnapshots names the unfinished snapshots that Inherit has removed instead of taking them over.
func (mgr *Manager) DiscardedSnapshots() []string { return mgr.discarded }

func (mgr *Manager) inheritSnapshot(s *unfinishedSnapshot) error {
	images, err := mgr.vol.Snapshots.List(s.name)
	if err != nil {
		return err
	}
	for _, image := range images {
		k, err := mgr.inheritClone(s, image)
		if k != nil {
			s.clones = append(s.clones, k)
		}
		if err != nil {
			return fmt.Errorf("image %s: %w", image.Path, err)
		}
	}
	return nil
}

// inheritClone resumes the clone into one image of a snapshot. It returns nil if that needs none.
func (mgr *Manager) inheritClone(s *unfinishedSnapshot, image protocol.Snapshot) (*reflink.Clone, error) {
	target, _, err := mgr.vol.Snapshots.OpenUnfinished(image.Name, image.Path)
	if err != nil {
		return nil, err
	}
	if isStub, err := mgr.vol.Chains.IsStub(target); isStub || err != nil {
		s.hasStubs = true
		return nil, errors.Join(err, target.Close())
	}
	complete, err := catalog.IsComplete(target)
	if err != nil {
		return nil, errors.Join(err, target.Close())
	}
	source, err := mgr.vol.Snapshots.OpenSource(image.ID)
	switch missing := errors.Is(err, os.ErrNotExist); {
	case missing && complete:
		return nil, target.Close()
	case missing:
		return nil, errors.Join(fmt.Errorf("%w: it had failed, or its image is lost", errUnfinishable), target.Close())
	case err != nil:
		return nil, errors.Join(err, target.Close())
	}
	k, err := mgr.clones.New(source, target)
	if err == nil {
		err = k.Inherit(image.Size, complete)
	}
	if err == nil {
		err = mgr.judgeClone(s.name, k, complete)
	}
	if err == nil {
		mgr.clones.Add(k)
	}
	return k, err
}

// Why an inherited snapshot is unverified.
const (
	repairedUnfinished = "the volume was repaired before the snapshot was finished"
	absentUnfinished   = "the volume was used outside this cluster before the snapshot was finished"
	touchedUnfinished  = "its image may have been changed outside Lunar before the snapshot was finished"
)

// judgeClone leaves the target of an inherited clone unverified if anything but Lunar may have changed the source, and
// seals the source for this term. A repair may also remove the attribute that says that the target lacks blocks.
func (mgr *Manager) judgeClone(name string, k *reflink.Clone, complete bool) error {
	inherited := mgr.claim.Inheritance()
	sealed, broken, err := mgr.vol.Snapshots.CheckSeal(k.Into, inherited.Epoch)
	switch {
	case err != nil:
	case inherited.Repaired:
		err = mgr.vol.Snapshots.SetUnverified(name, k.Target, k.Into, repairedUnfinished)
	case complete:
	case inherited.Disinherited:
		err = mgr.vol.Snapshots.SetUnverified(name, k.Target, k.Into, absentUnfinished)
	case broken:
		err = mgr.vol.Snapshots.SetUnverified(name, k.Target, k.Into, touchedUnfinished)
	}
	if err != nil || !sealed || complete {
		return err
	}
	return mgr.vol.Snapshots.SealSource(k.From, k.Into, mgr.term.Epoch())
}
