package chain

import (
	"errors"

	"lunar/datapath/protocol"
)

// Lunar writes an image with a chain through descriptors that leave its time alone. Any other program changes that time,
// so the seal also holds across a power cut.

// Unsealed runs change, which may give an image another time or size, and durably records the result in its chain, if it has
// one. After a crash in between, the next load accepts the state that it finds.
func (s *Store) Unsealed(id protocol.ImageID, change func() error) error {
	ch, err := s.lock(id)
	if ch == nil {
		if err != nil {
			return err
		}
		return change()
	}
	ch.lifts++
	ch.record.seal = liftedSeal
	err = ch.writeRecord()
	ch.mu.Unlock()
	if err == nil {
		err = change()
	}
	ch.mu.Lock()
	ch.lifts--
	sealed := ch.lifts == 0
	err = errors.Join(err, ch.reseal())
	ch.mu.Unlock()
	if !sealed {
		return err
	}
	if syncErr := s.fs.SyncParent(ch.pathOf(baseName)); !isAbsent(syncErr) { // else the chain has been dropped
		err = errors.Join(err, syncErr)
	}
	return err
}

// reseal records the state of base, unless that is changing. The caller holds mu.
func (ch *chain) reseal() error {
	if ch.lifts > 0 || !ch.hasBase || ch.dropped.Load() {
		return nil
	}
	base, err := ch.describe(baseName)
	if err != nil {
		return err
	}
	ch.record.seal = seal{base.Modified, base.Size}
	return ch.writeRecord()
}
