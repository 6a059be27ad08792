package raid

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/md"
)

// Array is the part of md.Array that the rules concern.
type Array interface {
	Assemble(ctx context.Context, legs ...md.Leg) error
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

// Gates are the gates of one term, with their legs. A node's name identifies a gate from Open until Close.
type Gates interface {
	// Open gets a session with a copy, within a bounded time, and connects a leg to it. Rules 3 and 4 cover the leg if
	// the copy is current. After an error there is no gate. It calls md.RepairBitmap before it connects the leg.
	Open(ctx context.Context, c records.MirrorCopy, current bool) (md.Leg, error)
	// Superblock reads a copy's superblock through its leg.
	Superblock(ctx context.Context, node string) (md.Superblock, error)
	// ReadDirty reads the chunks that a copy's own bitmap marks, and returns the first error. It uses no data. When ctx
	// ends, it returns at once, and leaves the gate working.
	ReadDirty(ctx context.Context, node string) error
	// Cover extends rules 3 and 4 to a leg, until its copy has been dropped. It fails unless the gate is working.
	Cover(ctx context.Context, node string) error
	// Failed reports whether a gate has failed, or has asked for its copy to be dropped.
	Failed(node string) bool
	// Drop makes a gate call Record.Drop, and returns nil once the gate fails every request, or else ErrLastCopy.
	Drop(ctx context.Context, node string) error
	// Close disconnects a leg that md does not have and the rules do not cover, and ends its session.
	Close(ctx context.Context, node string) error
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

	legs      []leg
	tried     string // see facts
	idleSteps int    // consecutive steps at which md has not worked on a resync
	logChecks int    // calls of StoreBadBlocks
}

// Start assembles the array. The node must have won the term with a current copy, and its predecessor must be unable to
// read (rule 8). After an error the term must end.
func (c *Coordinator) Start(ctx context.Context) error {
	m, err := c.Record.read(ctx)
	if err != nil {
		return err
	}
	kept, err := c.openCurrent(ctx, &m)
	if err != nil {
		return err
	}
	if !sameStop(kept) {
		kept = []found{c.chooseKept(ctx, kept)}
	}
	// This write also defeats the delayed writes of whoever had no term.
	if err := c.Record.update(ctx, func(m *records.Mirror) error { return beginTerm(m, kept) }); err != nil {
		return err
	}
	var legs []md.Leg
	for _, l := range slices.Clone(c.legs) {
		if slices.Contains(nodesOf(kept), l.node) {
			legs = append(legs, l.Leg)
		} else if err := c.discard(ctx, l.node); err != nil {
			return err
		}
	}
	if err := c.Array.Assemble(ctx, legs...); err != nil {
		return err
	}
	// A copy that an administrator has chosen may date from before a grow.
	return c.Array.Grow(m.Size)
}

// openCurrent returns the current copies that can be assembled. It fences all that it reaches before it reads one. It
// leaves the drops to Start, so that an unreachable copy stays current if no other copy turns out to work.
func (c *Coordinator) openCurrent(ctx context.Context, m *records.Mirror) ([]found, error) {
	problems := []error{errors.New("no current copy is usable")}
	for _, node := range m.Current {
		problems = append(problems, c.open(ctx, m, node))
	}
	var usable []found
	for _, l := range c.legs {
		sb, err := c.superblock(ctx, m.Copy(l.node))
		switch {
		case err != nil:
			problems = append(problems, err)
		case !sb.InSync:
			problems = append(problems, fmt.Errorf("the copy on node %s is incomplete", l.node))
		default:
			usable = append(usable, found{sb, l.node})
		}
	}
	if len(usable) == 0 {
		return nil, errors.Join(problems...)
	}
	return usable, nil
}

// chooseKept returns the copy from which the others are resynced after an unclean stop (rule 10).
func (c *Coordinator) chooseKept(ctx context.Context, copies []found) found {
	byPreference(copies, c.Node)
	for _, candidate := range copies {
		if c.seemsReadable(ctx, candidate.node) {
			return candidate
		}
	}
	working := slices.IndexFunc(copies, func(f found) bool { return !c.Gates.Failed(f.node) })
	return copies[max(working, 0)]
}

// readDirtyLimit bounds the check of one copy at an unclean start. Scattered writes can leave all of a volume dirty,
// and to read that would keep it offline for hours.
const readDirtyLimit = 5 * time.Second

// seemsReadable reports whether a copy's dirty chunks show no error, as far as they can be read in time.
func (c *Coordinator) seemsReadable(ctx context.Context, node string) bool {
	limit := readDirtyLimit
	if deadline, ok := ctx.Deadline(); ok { // the checks of all copies must leave time for the rest of Start
		limit = min(limit, time.Until(deadline)/(2*maxCopies))
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := c.Gates.ReadDirty(ctx, node)
	return err == nil || ctx.Err() != nil && !c.Gates.Failed(node)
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

func (c *Coordinator) open(ctx context.Context, m *records.Mirror, node string) error {
	if err := checkConverted(m, node); err != nil {
		return err
	}
	mc := m.Copy(node)
	l, err := c.Gates.Open(ctx, *mc, m.IsCurrent(node))
	if err != nil {
		return fmt.Errorf("open the copy on node %s: %w", mc.Node, err)
	}
	c.legs = append(c.legs, leg{Leg: l, node: mc.Node, diskID: mc.DiskID})
	return nil
}

func (c *Coordinator) superblock(ctx context.Context, mc *records.MirrorCopy) (md.Superblock, error) {
	sb, err := c.Gates.Superblock(ctx, mc.Node)
	if err != nil {
		return sb, fmt.Errorf("the copy on node %s: %w", mc.Node, err)
	}
	return sb, checkIdentity(c.Record.VolumeID, mc, sb)
}

func (c *Coordinator) leg(node string) leg {
	return c.legs[slices.IndexFunc(c.legs, func(l leg) bool { return l.node == node })]
}

// discard closes the gate of a copy that is not current, and that md does not have.
func (c *Coordinator) discard(ctx context.Context, node string) error {
	if err := c.Gates.Drop(ctx, node); err != nil {
		return err
	}
	return c.close(ctx, node)
}

func (c *Coordinator) close(ctx context.Context, node string) error {
	if err := c.Gates.Close(ctx, node); err != nil {
		return err
	}
	c.legs = slices.DeleteFunc(c.legs, func(l leg) bool { return l.node == node })
	return nil
}
