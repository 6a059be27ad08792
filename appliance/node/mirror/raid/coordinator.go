package raid

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/datapath/md"
)

// Array is the part of md.Array that the rules concern.
type Array interface {
	Assemble(ctx context.Context, legs ...md.Leg) error
	AssembleFrom(ctx context.Context, source md.Leg, followers []md.Leg, how md.Recovery) error
	Stop(ctx context.Context) error
	Status() (md.Status, error)
	SetSlots(copies int) error
	Add(leg md.Leg, how md.Recovery) error
	Remove(ctx context.Context, legPath string) error
	Grow(size int64) error
	Drain() error
	WriteSuperblocks() error
}

var _ Array = md.Array("")

// Gates are the gates of one term, with their legs. A copy has its gate from Open until Close.
type Gates interface {
	// Open gets a session with a copy, within a bounded time, and connects a leg to it. current says that the record
	// names the copy as current or as a follower, so that the rules cover the leg. After an error there is no gate.
	// Open calls md.RepairBitmap before it connects the leg.
	Open(ctx context.Context, c records.MirrorCopy, current bool) (md.Leg, error)
	// Superblock reads a copy's superblock through its leg.
	Superblock(ctx context.Context, id records.CopyID) (md.Superblock, error)
	// Cover extends rules 3 and 4 to a leg, until its copy has been dropped. It fails unless the gate is working.
	Cover(ctx context.Context, id records.CopyID) error
	// Failed reports whether a gate has failed, or has asked for its copy to be dropped.
	Failed(id records.CopyID) bool
	// Drop makes a gate call Record.Drop, and returns nil once the gate fails every request. It returns
	// machine.ErrLastCopy for the only current copy.
	Drop(ctx context.Context, id records.CopyID) error
	// Close disconnects a leg that md does not have and the rules do not cover, and ends its session.
	Close(ctx context.Context, id records.CopyID) error
	// CloseAll closes all gates of an array that has stopped.
	CloseAll(ctx context.Context) error
}

// Coordinator runs the array of one term. Calls must not overlap. They can wait for as long as a gate holds a request,
// so the end of the term (rule 7) must not depend on their return.
type Coordinator struct {
	Node   string // this node
	Record Record
	Array  Array
	Gates  Gates
	// HoldReplacement keeps a replacement out of the array, where it would keep a stale copy from its resync.
	HoldReplacement bool

	legs      []leg
	tried     records.CopyID // see stepState
	idleSteps int            // consecutive steps at which md has not worked on a resync
}

// Start assembles the array. The node must have won the term with a current copy, and its predecessor must be unable to
// read (rule 8). After an error the term must end.
func (c *Coordinator) Start(ctx context.Context) error {
	m, err := c.Record.read(ctx)
	if err != nil {
		return err
	}
	usable, err := c.openNamed(ctx, &m)
	if err != nil {
		return err
	}
	kept, followers := chooseStart(&m, usable, c.Node, c.Gates.Failed)
	// This write also defeats the delayed writes of whoever had no term.
	err = c.Record.update(ctx, func(next *records.Mirror) error {
		err := beginTerm(next, kept, followers)
		m = *next
		return err
	})
	if err != nil {
		return err
	}
	for _, l := range slices.Clone(c.legs) {
		if hasAllWrites(&m, l.CopyID) {
			continue
		}
		if err := c.discard(ctx, l.CopyID); err != nil {
			return err
		}
	}
	if err := c.assemble(ctx, &m, kept, followers); err != nil {
		return err
	}
	// A copy that an administrator has chosen may date from before a grow.
	return c.Array.Grow(m.Size)
}

// openNamed returns the current copies and the followers that can be assembled, among them a current one. It fences all
// that it reaches before it reads one. It leaves the drops to Start, so that an unreachable copy stays current if no
// other copy turns out to work.
func (c *Coordinator) openNamed(ctx context.Context, m *records.Mirror) ([]copySuperblock, error) {
	problems := []error{errors.New("no current copy is usable")}
	for _, mc := range m.Copies {
		if hasAllWrites(m, mc.ID()) {
			problems = append(problems, c.open(ctx, m, mc.ID()))
		}
	}
	var usable []copySuperblock
	for _, l := range c.legs {
		sb, err := c.superblock(ctx, m.Disk(l.CopyID))
		switch {
		case err != nil:
			problems = append(problems, err)
		case !sb.InSync:
			problems = append(problems, fmt.Errorf("the copy on node %s is incomplete", l.Node))
		default:
			usable = append(usable, copySuperblock{sb, l.Node})
		}
	}
	if !slices.ContainsFunc(nodesOf(usable), m.IsCurrent) {
		return nil, errors.Join(problems...)
	}
	return usable, nil
}

func (c *Coordinator) assemble(ctx context.Context, m *records.Mirror, kept, followers []copySuperblock) error {
	if len(followers) == 0 {
		return c.Array.Assemble(ctx, c.legsOf(kept)...)
	}
	how := md.ByBitmap
	if slices.ContainsFunc(followers, func(f copySuperblock) bool { return m.Copy(f.node).FullResync }) {
		how = md.InFull
	}
	return c.Array.AssembleFrom(ctx, c.leg(kept[0].id()).Leg, c.legsOf(followers), how)
}

func (c *Coordinator) legsOf(copies []copySuperblock) (legs []md.Leg) {
	for _, each := range copies {
		legs = append(legs, c.leg(each.id()).Leg)
	}
	return legs
}

// Stop stops the array in order, and closes the gates. Nothing may have the array open. The superblocks then let the
// next term start without a resync, so the record needs no write.
func (c *Coordinator) Stop(ctx context.Context) error {
	if err := c.Array.Stop(ctx); err != nil {
		return err
	}
	c.legs = nil
	return c.Gates.CloseAll(ctx)
}

func (c *Coordinator) open(ctx context.Context, m *records.Mirror, id records.CopyID) error {
	if err := checkConverted(m, id.Node); err != nil {
		return err
	}
	l, err := c.Gates.Open(ctx, *m.Disk(id), hasAllWrites(m, id))
	if err != nil {
		return fmt.Errorf("open the copy on node %s: %w", id.Node, err)
	}
	c.legs = append(c.legs, leg{Leg: l, CopyID: id})
	return nil
}

func (c *Coordinator) superblock(ctx context.Context, mc *records.MirrorCopy) (md.Superblock, error) {
	sb, err := c.Gates.Superblock(ctx, mc.ID())
	if err != nil {
		return sb, fmt.Errorf("the copy on node %s: %w", mc.Node, err)
	}
	return sb, checkIdentity(c.Record.VolumeID, mc, sb)
}

func (c *Coordinator) leg(id records.CopyID) leg {
	return c.legs[slices.IndexFunc(c.legs, func(l leg) bool { return l.CopyID == id })]
}

// discard closes the gate of a copy that is not current, and that md does not have.
func (c *Coordinator) discard(ctx context.Context, id records.CopyID) error {
	if err := c.Gates.Drop(ctx, id); err != nil {
		return err
	}
	return c.close(ctx, id)
}

func (c *Coordinator) close(ctx context.Context, id records.CopyID) error {
	if err := c.Gates.Close(ctx, id); err != nil {
		return err
	}
	c.legs = slices.DeleteFunc(c.legs, func(l leg) bool { return l.CopyID == id })
	return nil
}
