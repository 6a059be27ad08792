package raid

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/gate/machine"
)

// ErrTermOver means that the database names another term, or none.
var ErrTermOver = errors.New("the term is over")

// Store is the part of records.Catalog that holds a mirror's record. Reads are linearizable.
type Store interface {
	Mirror(ctx context.Context, volumeID string) (records.Mirror, error)
	MirrorInTerm(ctx context.Context, volumeID string, term int64) (records.Mirror, error)
	ReplaceMirror(ctx context.Context, volumeID string, m records.Mirror, term int64) error
}

// Term identifies a coordinator's term. Terms have no order, because a restore lowers the database's revisions.
type Term struct {
	Key int64 // elections.Term.Key
	// Nonce is the record's LinkNonce, read before the campaign. A restore changes it, so a process that has outlived
	// the restore cannot pass for a later term with the same Key.
	Nonce string
}

// Record is a mirror's record, as one term may read and write it. Its methods may run at the same time.
type Record struct {
	Store    Store
	VolumeID string
	Term     Term
}

func (r Record) read(ctx context.Context) (records.Mirror, error) {
	m, err := r.Store.MirrorInTerm(ctx, r.VolumeID, r.Term.Key)
	switch {
	case errors.Is(err, store.ErrConflict):
		return m, ErrTermOver
	case err != nil:
		return m, err
	case r.Term.Key <= 0 || m.LinkNonce != r.Term.Nonce: // the store takes a key of 0 for "no coordinator"
		return m, ErrTermOver
	}
	m.Copies = slices.Clone(m.Copies)
	return m, nil
}

func (r Record) write(ctx context.Context, m records.Mirror) error {
	return r.Store.ReplaceMirror(ctx, r.VolumeID, m, r.Term.Key)
}

// updateAttempts bounds the conflicts that one update accepts.
const updateAttempts = 16

// update writes the record, even if change leaves it as it is. A conflict may come from an attempt of its own that has
// succeeded, so change must accept its own result.
func (r Record) update(ctx context.Context, change func(*records.Mirror) error) error {
	for range updateAttempts {
		m, err := r.read(ctx)
		if err != nil {
			return err
		}
		if err := change(&m); err != nil {
			return err
		}
		if err := r.write(ctx, m); !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
	return fmt.Errorf("the mirror's record keeps changing: %w", store.ErrConflict)
}

// Confirm returns nil if a node's copy server may admit a session of the term to a disk (rule 6).
func (r Record) Confirm(ctx context.Context, id records.CopyID) error {
	m, err := r.read(ctx)
	if err != nil {
		return err
	}
	if m.Disk(id) == nil {
		return fmt.Errorf("the disk of node %s is not a copy of the volume", id.Node)
	}
	return nil
}

// Drop returns nil once a copy is neither current nor a follower, and no earlier write of the record can make it
// so. machine.ErrLastCopy lasts until another copy is current, and ErrTermOver for ever. After any other error the
// outcome is unknown.
func (r Record) Drop(ctx context.Context, id records.CopyID) error {
	return r.update(ctx, func(m *records.Mirror) error { return drop(m, id) })
}

func drop(m *records.Mirror, id records.CopyID) error {
	if isLastCopy(m, id) {
		return machine.ErrLastCopy
	}
	if c := m.Disk(id); c != nil {
		c.Follower = false
	}
	if m.IsCurrentDisk(id) {
		others := slices.DeleteFunc(slices.Clone(m.Current), func(n string) bool { return n == id.Node })
		*m = m.WithCurrent(time.Now(), others...)
	}
	return nil
}

// Outcome turns the error of Drop or MarkBitmapIncomplete into the answer for the gates.
func Outcome(err error) machine.Outcome {
	switch {
	case err == nil:
		return machine.Recorded
	case errors.Is(err, machine.ErrLastCopy):
		return machine.LastCopy
	case errors.Is(err, ErrTermOver):
		return machine.TermOver
	}
	return machine.Unknown
}

// MarkBitmapIncomplete records that a write is about to go ahead of its bit (rule 4). The mark lasts for the term.
func (r Record) MarkBitmapIncomplete(ctx context.Context) error {
	return r.update(ctx, func(m *records.Mirror) error {
		m.BitmapIncomplete = true
		return nil
	})
}

// RemoveCopy drops a node's copy, if there is one, and takes it off the record (rule 14). Coordinator.Step then
// releases its leg.
func (r Record) RemoveCopy(ctx context.Context, node string) error {
	return r.update(ctx, func(m *records.Mirror) error {
		if c := m.Copy(node); c != nil && drop(m, c.ID()) != nil {
			return api.Errorf(api.Refused, "the copy on node %s is the only current copy", node).
				WithHint("add another copy, and wait for its resync")
		}
		return RemoveStaleCopy(m, node)
	})
}
