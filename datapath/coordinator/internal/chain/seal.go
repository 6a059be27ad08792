package chain

import (
	"errors"

	"lunar/datapath/protocol"
)

// Lunar writes an image with a chain through descriptors that leave its times alone. Any other program advances at least
// the change time, which it cannot set back, so the seal also holds across a power cut.

// Unsealed runs change, which may give an image other times or another size, and durably records the result in its chain,
// if it has one. After a crash in between, the next load accepts the state that it finds. Every link, rename and change of
// an attribute needs it, because these alter the change time. A call within another takes no lock.
func (s *Store) Unsealed(id protocol.ImageID, change func() error) error {
	if ch := s.find(id); ch != nil && ch.joinLift() {
		return ch.endLift(change())
	}
	return s.lift(id, false, change)
}

// Deleting is Unsealed for the removal of a name that users see. It records the deletion first (DeletionRecorded).
func (s *Store) Deleting(id protocol.ImageID, remove func() error) error {
	if s.find(id) != nil {
		defer s.host.CleanupDue(id)
	}
	return s.lift(id, true, remove)
}

func (s *Store) lift(id protocol.ImageID, deleting bool, change func() error) error {
	ch := s.lockForChange(id)
	if ch == nil {
		err := change()
		if ch := s.find(id); ch != nil && !ch.dropped.Load() { // a first snapshot may have sealed the image just before the change
			_ = s.lift(id, false, func() error { return nil })
		}
		return err
	}
	if Retry(ch.load) != nil {
		return ch.liftUnreadable(deleting, change)
	}
	ch.status.deleted = ch.status.deleted || deleting
	ch.record.seal = liftedSeal
	err := ch.writeRecord()
	if err == nil {
		ch.lifts.Add(1)
	}
	ch.mu.Unlock()
	if err != nil {
		return err
	}
	return ch.endLift(change())
}

// joinLift counts another change if the seal is lifted already.
func (ch *chain) joinLift() bool {
	for n := ch.lifts.Load(); n > 0; n = ch.lifts.Load() {
		if ch.lifts.CompareAndSwap(n, n+1) {
			return true
		}
	}
	return false
}

// endLift durably seals the chain after its last running change, and returns that change's error. A seal that stays
// lifted costs only the detection of changes, whereas callers take an error to mean that nothing has changed.
func (ch *chain) endLift(changeErr error) error {
	if ch.lifts.Add(-1) > 0 {
		return changeErr
	}
	ch.mu.Lock()
	sealed := ch.loaded && ch.reseal() == nil
	ch.mu.Unlock()
	if sealed {
		_ = ch.store.fs.SyncParent(ch.pathOf(baseName)) // the chain may have been dropped
	}
	return changeErr
}

// whileLifted is Unsealed for a caller that holds mu. The new seal is durable with the next commit.
func (ch *chain) whileLifted(change func() error) error {
	ch.record.seal = liftedSeal
	if err := ch.writeRecord(); err != nil {
		return err
	}
	err := change()
	return errors.Join(err, ch.reseal())
}

// reseal records the state of base, unless that is changing. The caller holds mu.
func (ch *chain) reseal() error {
	if ch.dropped.Load() {
		return nil
	}
	if ch.lifts.Load() > 0 { // the change may have begun before the chain was loaded
		ch.record.seal = liftedSeal
	} else if ch.hasBase {
		base, err := ch.describe(baseName)
		if err != nil {
			return err
		}
		ch.record.seal = seal{base.Modified, base.Size}
		ch.status.changed = base.Changed
		if base.Size != ch.baseSize { // a closed image is resized without a Writer
			ch.status.digest = 0
			ch.baseSize = base.Size
		}
	}
	return ch.writeRecord()
}

// storedSeal is what the attributes of a chain's folder are known to hold.
type storedSeal struct {
	record record
	status status
}

// writeRecord stores the status and then the record, as far as they have changed. In that order, the log has a deletion
// before the seal is lifted for it, and the new change time before the seal counts again. The caller holds mu.
func (ch *chain) writeRecord() error {
	if ch.stored == (storedSeal{ch.record, ch.status}) {
		return nil
	}
	folder, err := ch.store.fs.OpenDir(ch.folder)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	if ch.stored.status != ch.status {
		if err := setAttribute(folder, statusAttribute, ch.status.String()); err != nil {
			return err
		}
		ch.stored.status = ch.status
	}
	if ch.stored.record != ch.record {
		if err := setAttribute(folder, recordAttribute, ch.record.String()); err != nil {
			return err
		}
		ch.stored.record = ch.record
	}
	return nil
}
