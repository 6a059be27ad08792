package coordinator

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

// inheritSnapshots takes over the snapshots that earlier terms left unfinished. It runs before any
// image is opened, and reads no extents. After an error no image may be changed.
func (c *Coordinator) inheritSnapshots() error {
	var names []string
	failure := chain.Retry(func() (err error) {
		names, err = c.vol.Snapshots.UnfinishedNames()
		return err
	})
	if failure != nil {
		failure = fmt.Errorf("list unfinished snapshots: %w", failure)
	}
	c.rescueSources()
	c.restoreUnverified()
	for _, name := range names {
		if err := c.inheritOrDiscard(name); err != nil {
			failure = errors.Join(failure, catalog.ExplainOf("unfinished snapshot "+name, "take over", err))
		}
	}
	if err := c.concludeInheritance(failure); err != nil {
		return err
	}
	for _, s := range c.unfinished.all() {
		c.finishInBackground(s)
	}
	return nil
}

// inheritOrDiscard adds a snapshot to the unfinished set, or removes it if a file that it needs is lost or damaged.
func (c *Coordinator) inheritOrDiscard(name string) error {
	var s *unfinishedSnapshot
	err := chain.Retry(func() error {
		s = &unfinishedSnapshot{name: name}
		err := c.inheritSnapshot(s)
		if err != nil {
			s.close()
		}
		return err
	})
	if errors.Is(err, errUnfinishable) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
		c.opts.Log.Error("unfinished snapshot discarded", "name", name, "err", err)
		c.discarded = append(c.discarded, name)
		return c.vol.Snapshots.Discard(protocol.NewKey(), name)
	}
	if err != nil {
		return err
	}
	c.unfinished.add(s)
	return nil
}

// concludeInheritance records whether this term keeps TargetTells. failure says why a snapshot was not taken over. Its
// images must stay usable, so this term is no heir then: the snapshot keeps its sources, and the first term that can
// read it finishes it as unverified.
func (c *Coordinator) concludeInheritance(failure error) error {
	if failure != nil {
		return c.claim.RenounceInheritance(failure)
	}
	if err := c.claim.AcceptInheritance(); err != nil {
		return err
	}
	var targets []protocol.ImageID
	for _, s := range c.unfinished.all() {
		for _, k := range s.clones {
			targets = append(targets, k.Into)
		}
	}
	if err := c.vol.Snapshots.ReleaseOtherSources(targets); err != nil {
		c.opts.Log.Warn("cannot release the source files of snapshots", "device", c.dev.Path, "err", err)
	}
	return nil
}

// rescueSources saves the images that only unfinished snapshots have kept from a repair's lost+found. Only the volume's
// marker proves that there was no repair, and so that a user has deleted such an image.
func (c *Coordinator) rescueSources() {
	if c.claim.Inheritance().Marked {
		return
	}
	if err := c.vol.Snapshots.RescueSources(c.vol.Chains.LinkAsLost); err != nil {
		c.opts.Log.Warn("cannot recover the image of an unfinished snapshot", "device", c.dev.Path, "err", err)
		c.vol.Chains.Freeze() // the marker stays unset, so that the next mount tries again
	}
}

// restoreUnverified follows a repair, which may have dropped the marks of unverified snapshots.
func (c *Coordinator) restoreUnverified() {
	if !c.claim.Inheritance().Repaired {
		return
	}
	if err := chain.Retry(c.vol.Snapshots.RestoreUnverified); err != nil {
		c.opts.Log.Warn("cannot check the marks of unverified snapshots", "device", c.dev.Path, "err", err)
		c.vol.Chains.Freeze() // the marker stays unset, so that the next mount tries again
	}
}

// DiscardedSnapshots names the unfinished snapshots that Open has removed instead of taking them over.
func (c *Coordinator) DiscardedSnapshots() []string { return c.discarded }

func (c *Coordinator) inheritSnapshot(s *unfinishedSnapshot) error {
	images, err := c.vol.Snapshots.List(s.name)
	if err != nil {
		return err
	}
	for _, image := range images {
		k, err := c.inheritClone(s, image)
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
func (c *Coordinator) inheritClone(s *unfinishedSnapshot, image protocol.Snapshot) (*reflink.Clone, error) {
	target, _, err := c.vol.Snapshots.OpenUnfinished(image.Name, image.Path)
	if err != nil {
		return nil, err
	}
	if isStub, err := c.vol.Chains.IsStub(target); isStub || err != nil {
		s.hasStubs = true
		return nil, errors.Join(err, target.Close())
	}
	complete, err := catalog.IsComplete(target)
	if err != nil {
		return nil, errors.Join(err, target.Close())
	}
	source, err := c.vol.Snapshots.OpenSource(image.ID)
	switch missing := errors.Is(err, os.ErrNotExist); {
	case missing && complete:
		return nil, target.Close()
	case missing:
		return nil, errors.Join(fmt.Errorf("%w: it had failed, or its image is lost", errUnfinishable), target.Close())
	case err != nil:
		return nil, errors.Join(err, target.Close())
	}
	k, err := c.clones.New(source, target)
	if err == nil {
		err = k.Inherit(image.Size, complete)
	}
	if err == nil {
		err = c.judgeClone(s.name, k, complete)
	}
	if err == nil {
		c.clones.Add(k)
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
func (c *Coordinator) judgeClone(name string, k *reflink.Clone, complete bool) error {
	inherited := c.claim.Inheritance()
	sealed, broken, err := c.vol.Snapshots.CheckSeal(k.Into, inherited.Epoch)
	switch {
	case err != nil:
	case inherited.Repaired:
		err = c.vol.Snapshots.SetUnverified(name, k.Target, k.Into, repairedUnfinished)
	case complete:
	case inherited.Disinherited:
		err = c.vol.Snapshots.SetUnverified(name, k.Target, k.Into, absentUnfinished)
	case broken:
		err = c.vol.Snapshots.SetUnverified(name, k.Target, k.Into, touchedUnfinished)
	}
	if err != nil || !sealed || complete {
		return err
	}
	return c.vol.Snapshots.SealSource(k.From, k.Into, c.opts.Epoch)
}
