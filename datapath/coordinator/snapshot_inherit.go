package coordinator

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// errUnfinishable means that what a snapshot lacks can no longer be taken from its images.
var errUnfinishable = errors.New("it cannot be finished")

// heirAttribute, on the root folder, is the ownerAttribute of the last term that kept TargetTells. An
// older release removes unfinished snapshots when it mounts, but goes on if that fails.
const heirAttribute = "trusted.lunar.heir"

// claimInheritance checks that the term of the previous owner was an heir, before that is replaced.
func (c *Coordinator) claimInheritance(previous volumeOwner) error {
	heir, err := readOwner(c.fs, heirAttribute)
	if err != nil && !errors.Is(err, ErrForeign) {
		return err
	}
	c.disinherited = c.opts.TakeOver || c.opts.DiscardUnfinished ||
		previous.cluster != "" && (heir.cluster != previous.cluster || heir.epoch < previous.epoch)
	if c.disinherited {
		return nil // recordHeir follows when the snapshots are gone
	}
	return c.recordHeir()
}

// recordHeir is durable with the next commit, and so before any snapshot of this term. A volume that
// is too full for it is mounted all the same, unless the successor would discard an answered snapshot.
func (c *Coordinator) recordHeir() error {
	if c.opts.Cluster == "" || c.fs.Type() != filesystem.XFS {
		return nil
	}
	heir := volumeOwner{cluster: c.opts.Cluster, epoch: c.opts.Epoch}
	err := unix.Fsetxattr(int(c.fs.Root().Fd()), heirAttribute, []byte(heir.String()), 0)
	if errors.Is(err, unix.ENOSPC) {
		if names, listErr := c.snapshots.UnfinishedNames(); listErr == nil && len(names) == 0 {
			c.opts.Log.Warn("the volume is full: snapshots take longer to return until the next mount",
				"device", c.dev.Path)
			c.noHeir, err = true, nil
		}
	}
	if err != nil {
		return fmt.Errorf("set %s: %w", heirAttribute, err)
	}
	return nil
}

// inheritSnapshots takes over the snapshots that earlier terms left unfinished. It runs before any
// image is opened, and reads no extents. After an error no image may be changed.
func (c *Coordinator) inheritSnapshots() error {
	names, err := c.snapshots.UnfinishedNames()
	if err != nil {
		return fmt.Errorf("list unfinished snapshots: %w", err)
	}
	var targets []protocol.ImageID
	for _, name := range names {
		s := &unfinishedSnapshot{name: name}
		err := c.inheritSnapshot(s)
		if err == nil {
			c.unfinished.add(s)
			for _, k := range s.clones {
				targets = append(targets, k.into)
			}
			continue
		}
		s.close()
		if errors.Is(err, errUnfinishable) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
			c.opts.Log.Error("unfinished snapshot discarded", "name", name, "err", err)
			c.discarded = append(c.discarded, name)
			err = c.snapshots.Discard(protocol.NewKey(), name)
		}
		if err != nil {
			return explainOf("unfinished snapshot "+name, "take over", err)
		}
	}
	if c.disinherited {
		if err := c.recordHeir(); err != nil {
			return err
		}
	}
	if err := c.snapshots.ReleaseOtherSources(targets, c.keepNamelessSource); err != nil {
		c.opts.Log.Warn("cannot release the source files of snapshots", "device", c.dev.Path, "err", err)
		if c.history.repaired {
			c.chains.Freeze() // the next mount must see the repair too, or it takes a nameless source for deleted
		}
	}
	for _, s := range c.unfinished.all() {
		c.finishInBackground(s)
	}
	return nil
}

// keepNamelessSource saves an image that only an unfinished snapshot has kept from a repair's lost+found. Without a
// repair, a user has deleted it.
func (c *Coordinator) keepNamelessSource(f *os.File) error {
	if !c.history.repaired {
		return nil
	}
	return c.chains.LinkAsLost(f)
}

// DiscardedSnapshots names the unfinished snapshots that Open has removed instead of taking them over.
func (c *Coordinator) DiscardedSnapshots() []string { return c.discarded }

func (c *Coordinator) inheritSnapshot(s *unfinishedSnapshot) error {
	if c.disinherited {
		return fmt.Errorf("%w: another cluster, an older release or another program has used the volume",
			errUnfinishable)
	}
	images, err := c.snapshots.List(s.name)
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
func (c *Coordinator) inheritClone(s *unfinishedSnapshot, image protocol.Snapshot) (*liveClone, error) {
	target, _, err := c.snapshots.OpenUnfinished(image.Name, image.Path)
	if err != nil {
		return nil, err
	}
	if isStub, err := c.chains.IsStub(target); isStub || err != nil {
		s.hasStubs = true
		return nil, errors.Join(err, target.Close())
	}
	complete, err := catalog.IsComplete(target)
	if err != nil {
		return nil, errors.Join(err, target.Close())
	}
	source, err := c.snapshots.OpenSource(image.ID)
	switch missing := errors.Is(err, os.ErrNotExist); {
	case missing && complete:
		return nil, target.Close()
	case missing:
		return nil, errors.Join(fmt.Errorf("%w: it had failed, or its image is lost", errUnfinishable), target.Close())
	case err != nil:
		return nil, errors.Join(err, target.Close())
	}
	k, err := c.newClone(source, target)
	k.pledge = &clonePledge{binding: true, inherited: true, marked: true, complete: complete}
	if err == nil && !complete {
		err = k.cover(image.Size)
	}
	if err == nil && !complete {
		err = c.inheritSeal(k)
	}
	if err == nil {
		c.clones.add(k)
	}
	return k, err
}

// inheritSeal checks that nothing but Lunar has changed the source of a clone, and seals it for this term.
func (c *Coordinator) inheritSeal(k *liveClone) error {
	if c.history.repaired {
		return fmt.Errorf("%w: the volume was repaired", errUnfinishable)
	}
	var previous uint64
	if c.history.previous.cluster != "" {
		previous = c.history.previous.epoch
	}
	sealed, broken, err := c.snapshots.CheckSeal(k.into, previous)
	switch {
	case broken:
		return fmt.Errorf("%w: its image was changed outside Lunar", errUnfinishable)
	case !sealed:
		return err
	}
	return c.snapshots.SealSource(k.from, k.into, c.opts.Epoch)
}
