package raid

import (
	"context"
	"errors"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

var (
	// ErrStuck means that md has given up the last current copy, or cannot go on safely. The term must end, and the
	// next one can assemble the array again.
	ErrStuck = errors.New("the array must be assembled again")
	// ErrResyncAbandoned means that md has given up a resync, as it does when a bad-block log is full. It calls for an
	// alert. Another attempt would end at the same sector, so there is none until the next term.
	ErrResyncAbandoned = errors.New("its resync has stopped, probably because too many sectors are unreadable")
)

// maxIdleSteps allows for the moments at which md calls itself idle while it looks for work.
const maxIdleSteps = 10

func (c *Coordinator) observe(m records.Mirror) (*stepState, error) {
	for i := range c.legs {
		c.legs[i].failed = c.Gates.Failed(c.legs[i].CopyID)
	}
	array, err := c.Array.Status()
	f := &stepState{record: m, array: array, legs: c.legs, tried: c.tried}
	if c.HoldReplacement {
		f.held = m.Replacement.ID()
	}
	return f, err
}

func (c *Coordinator) read(ctx context.Context) (*stepState, error) {
	m, err := c.Record.read(ctx)
	if err != nil {
		return nil, err
	}
	return c.observe(m)
}

// Step brings the started array one action closer to having all of the record's copies, and only those. cached is a
// recent record, which only spares needless reads. ErrTermOver and ErrStuck end the term. After ActionNone or any
// other error, the caller repeats the step after a pause.
func (c *Coordinator) Step(ctx context.Context, cached records.Mirror) (Action, error) {
	f, err := c.observe(cached)
	if err != nil {
		return ActionNone, err
	}
	if action, _ := chooseAction(f); action == ActionNone {
		return ActionNone, c.checkProgress(f)
	}
	c.idleSteps = 0
	if f, err = c.read(ctx); err != nil {
		return ActionNone, err
	}
	action, id := chooseAction(f)
	switch action {
	case ActionRelease:
		err = c.release(ctx, f, c.leg(id))
	case ActionSlots:
		err = c.Array.SetSlots(len(f.record.Disks()))
	case ActionSize:
		err = c.recordSize(ctx, f.array.Size)
	case ActionAdmit:
		err = c.admit(ctx, f.record, c.leg(id))
	case ActionResync:
		err = c.resync(ctx, f, id)
	case ActionNone:
	}
	return action, err
}

// checkProgress notices a resync that md has given up, of which sysfs shows nothing else.
func (c *Coordinator) checkProgress(f *stepState) error {
	node := f.idleResync()
	if node == "" {
		c.idleSteps = 0
		return nil
	}
	c.idleSteps++
	if c.idleSteps == maxIdleSteps/2 { // md is also idle while a slow copy holds up its metadata, so wait for that
		return c.Array.WriteSuperblocks()
	}
	if c.idleSteps < maxIdleSteps {
		return nil
	}
	return fmt.Errorf("the copy on node %s: %w", node, ErrResyncAbandoned)
}

// release takes a leg out of the array. It drops even a copy that is not current, because an attempt of admit may
// still be under way in the database.
func (c *Coordinator) release(ctx context.Context, f *stepState, l leg) error {
	err := c.Gates.Drop(ctx, l.CopyID)
	if errors.Is(err, machine.ErrLastCopy) && member(f.array, l).State == md.Failed {
		return ErrStuck
	}
	if err != nil {
		return err
	}
	err = c.Array.Remove(ctx, l.Path)
	if errors.Is(err, md.ErrLastMember) {
		return ErrStuck
	}
	if err != nil {
		return err
	}
	return c.close(ctx, l.CopyID)
}

// resync gives md a copy that is not current. If it fails with the gate open, the next step releases the leg.
func (c *Coordinator) resync(ctx context.Context, f *stepState, id records.CopyID) error {
	c.tried = id
	if err := c.open(ctx, &f.record, id); err != nil {
		return err
	}
	mc := f.record.Disk(id)
	sb, err := c.superblock(ctx, mc)
	if err != nil {
		return errors.Join(err, c.close(ctx, id))
	}
	how := chooseRecovery(mc, sb, f.array)
	mc.FullResync = how == md.InFull
	mc.ResyncBegun = true
	markFull(&f.record, id)
	if err := c.Record.write(ctx, f.record); err != nil {
		return err
	}
	if err := c.checkSources(); err != nil {
		return err
	}
	err = c.Array.Add(c.leg(id).Leg, how)
	if errors.Is(err, md.ErrUnserialized) {
		return errors.Join(ErrStuck, err)
	}
	return err
}

// checkSources proves that the members work. On an idle volume, a dead disk may not have been noticed. Add would then
// mark the stale copy as incomplete, and an administrator could no longer choose it.
func (c *Coordinator) checkSources() error {
	if err := c.Array.WriteSuperblocks(); err != nil {
		return err
	}
	for _, l := range c.legs {
		if c.Gates.Failed(l.CopyID) {
			return fmt.Errorf("the copy on node %s has failed before a resync", l.Node)
		}
	}
	return nil
}

// admit makes a copy current at the revision of m (rule 11). A gate that fails after these checks writes the record,
// either before admit does, which then fails, or afterwards.
func (c *Coordinator) admit(ctx context.Context, m records.Mirror, l leg) error {
	if err := c.Gates.Cover(ctx, l.CopyID); err != nil {
		return err
	}
	// Until now, a write could reach this leg ahead of its bit, while it waits for that bit on the others. After a
	// crash, no bitmap would show that the copies differ.
	if err := c.Array.Drain(); err != nil {
		return err
	}
	// md calls a leg in sync before it writes the superblock, and a read can see that write in the disk's cache. A
	// power cut would then leave a current copy that cannot be assembled.
	if err := c.Array.WriteSuperblocks(); err != nil {
		return err
	}
	array, err := c.Array.Status()
	if err != nil {
		return err
	}
	sb, err := c.superblock(ctx, m.Disk(l.CopyID))
	if err != nil {
		return err
	}
	// A follower's gate has kept its log all along, and knows of repairs that md still lists.
	follows := m.Disk(l.CopyID).Follower
	switch state := member(array, l); {
	case c.Gates.Failed(l.CopyID) || state.State != md.InSync:
		return fmt.Errorf("the copy on node %s has failed after its resync", l.Node)
	case !sb.InSync || !follows && !sb.Covers(state.BadBlocks):
		return fmt.Errorf("the metadata of the copy on node %s does not show the end of its resync", l.Node)
	}
	if m.Replacement.ID() == l.CopyID { // the same write removes the old copy (rule 14)
		*m.Copy(l.Node) = m.Replacement
		m.Replacement = records.MirrorCopy{}
	}
	makeCurrent(&m, append([]string{l.Node}, m.Current...)...)
	return c.Record.write(ctx, m)
}

// Grow extends the array to size, and then records that size for the fronts of all nodes. Each copy must have room. It
// can be repeated after an interruption. Like a discarded sector, the new part is undefined until it is written.
func (c *Coordinator) Grow(ctx context.Context, size int64) error {
	f, err := c.read(ctx)
	if err != nil || size <= f.record.Size {
		return err
	}
	if action, _ := chooseAction(f); action != ActionNone && action != ActionSize ||
		len(f.record.Current) < len(f.record.Disks()) {
		return api.Errorf(api.Refused, "a mirrored volume grows only while all its copies are current").
			WithHint("wait for the resync, or remove the copy that is not current")
	}
	// GrowingTo is never cleared, so a grow that md refuses would make AddCopy refuse adequate disks for ever.
	for _, l := range c.legs {
		if member(f.array, l).Room < size {
			return api.Errorf(api.Refused, "the disk of node %s is too small for that size", l.Node)
		}
	}
	if f.array.ResyncPending && f.array.Size < size {
		return md.ErrUnsettled
	}
	f.record.GrowingTo = max(f.record.GrowingTo, size)
	if err := c.Record.write(ctx, f.record); err != nil {
		return err
	}
	// A copy that is dropped from here on needs no mark: chooseRecovery sees whether it has the new size.
	if err := c.Array.Grow(size); err != nil {
		return err
	}
	return c.recordSize(ctx, size)
}

// recordSize also follows an array that is larger than its record, after an interrupted grow or a restore.
func (c *Coordinator) recordSize(ctx context.Context, size int64) error {
	return c.Record.update(ctx, func(m *records.Mirror) error {
		m.Size = max(m.Size, size)
		return nil
	})
}
