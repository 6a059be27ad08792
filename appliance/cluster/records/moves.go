package records

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// Bounds of the records of moves.
const (
	MaxMoves      = 4096 // that have not ended
	MaxEndedMoves = 256  // that are remembered, and as many again that have failed
)

// ImagePlace is a path on a volume.
type ImagePlace struct {
	VolumeID string `json:"volumeId"`
	Path     string `json:"path"`
}

// MoveState says how far a move has come.
type MoveState string

// A move is queued, then copying. Its swap makes it finishing, and from then on only the loss of
// its destination can fail it.
const (
	MoveQueued    MoveState = "queued"
	MoveCopying   MoveState = "copying"
	MoveFinishing MoveState = "finishing" // hosts use the destination; snapshots follow, and the source goes
	MoveDone      MoveState = "done"
	MoveFailed    MoveState = "failed"
	MoveCanceled  MoveState = "canceled"
)

// Ended reports whether nothing more happens.
func (s MoveState) Ended() bool { return s == MoveDone || s == MoveFailed || s == MoveCanceled }

// Move is the move of an image to another volume. The source's coordinator carries it out; a command
// only adds the record, and sets Cancel.
type Move struct {
	ID      string     `json:"id"`
	From    ImagePlace `json:"from"`
	To      ImagePlace `json:"to"`
	File    uint64     `json:"file"`           // the ID of the image's file at From
	Rate    int64      `json:"rate,omitempty"` // bytes per second; 0: no limit
	Created time.Time  `json:"created"`
	By      string     `json:"by,omitempty"`
	Forward bool       `json:"forward,omitempty"` // its swap leaves a Forward; both paths are equal
	// ToCreated is the destination's Volume.Created, which a replacement of its disk changes.
	ToCreated time.Time `json:"toCreated"`
	// Cancel undoes a move before its swap. Afterwards it leaves at From the snapshots that are not copied yet.
	Cancel bool `json:"cancel,omitempty"`

	State   MoveState `json:"state"`
	Node    string    `json:"node,omitempty"` // that has worked on it last
	Done    int64     `json:"done,omitempty"` // bytes
	Total   int64     `json:"total"`          // an estimate, which the copy corrects
	Slowed  bool      `json:"slowed,omitempty"`
	Waiting string    `json:"waiting,omitempty"` // why it does not get on
	Failure string    `json:"failure,omitempty"` // set before its files are removed
	Lost    bool      `json:"lost,omitempty"`    // it has failed after its swap: the destination is gone

	Hold        time.Duration `json:"holdNs,omitempty"`        // of its swap
	LongestHold time.Duration `json:"longestHoldNs,omitempty"` // also of the tries that were given up
	Warnings    []string      `json:"warnings,omitempty"`
	Ended       time.Time     `json:"ended,omitzero"`

	MoveWork
	Revision int64 `json:"-"` // changes with every update
}

// MoveWork is what a coordinator notes for its successor.
type MoveWork struct {
	Attempt uint64   `json:"attempt,omitempty"` // only the latest may change the record
	Step    MoveStep `json:"step,omitzero"`
	Arrival uint64   `json:"arrival,omitempty"` // the ID of the file that is, or is about to be, at To
	// The snapshots that the image had at its swap. They are listed before its old file is deleted.
	Snapshots       []MovedSnapshot `json:"snapshots,omitempty"`
	SnapshotsListed bool            `json:"snapshotsListed,omitempty"`
}

// MoveStep says that the destination's file Work equals the source's file Source up to Position, and Base beyond.
type MoveStep struct {
	Work     uint64 `json:"work"`
	Source   uint64 `json:"source"`
	Base     uint64 `json:"base,omitempty"` // 0: zeroes
	Position int64  `json:"position"`
}

// MovedSnapshot is a snapshot of a moving image.
type MovedSnapshot struct {
	Name  string `json:"name"`
	File  uint64 `json:"file"`
	Taken int64  `json:"taken"`          // nanoseconds since 1970
	Copy  uint64 `json:"copy,omitempty"` // the ID of the file that is, or is about to be, the snapshot at To
}

// Swapped reports whether the image is at To.
func (m *Move) Swapped() bool { return m.State == MoveFinishing || m.State == MoveDone }

// Involves reports whether the move leads from or to a volume.
func (m *Move) Involves(volumeID string) bool {
	return m.From.VolumeID == volumeID || m.To.VolumeID == volumeID
}

// MoveStore reads and writes moves. Each source has one record, which its next move replaces.
type MoveStore struct{ kv *store.KV }

// MoveStore returns the store of moves.
func (c *Catalog) MoveStore() *MoveStore { return &MoveStore{c.kv} }

func moveKey(from ImagePlace) string {
	return fmt.Sprintf("%s%s/%.16x", store.MoveKeys, from.VolumeID, sha256.Sum256([]byte(from.Path)))
}

// List returns all moves, the oldest first.
func (ms *MoveStore) List(ctx context.Context) ([]Move, error) {
	stored, _, err := store.List[Move](ctx, ms.kv, store.MoveKeys)
	for i := range stored {
		stored[i].Value.Revision = stored[i].Revision
	}
	all := store.Values(stored)
	slices.SortFunc(all, func(a, b Move) int { return cmp.Or(a.Created.Compare(b.Created), cmp.Compare(a.ID, b.ID)) })
	return all, err
}

// Get returns the latest move from a place, or ErrNotFound.
func (ms *MoveStore) Get(ctx context.Context, from ImagePlace) (Move, error) {
	r, err := store.Get[Move](ctx, ms.kv, moveKey(from))
	r.Value.Revision = r.Revision
	return r.Value, err
}

// Add stores a move as queued, with a new ID. It returns ErrExists while another from that place has not
// ended, and ErrNotFound if a volume is missing. The caller keeps to MaxMoves.
func (ms *MoveStore) Add(ctx context.Context, m Move) (Move, error) {
	m.ID, m.Created, m.State = store.NewID(), time.Now().UTC(), MoveQueued
	err := store.RetryOnConflict(func() (bool, error) {
		last, err := store.Get[Move](ctx, ms.kv, moveKey(m.From))
		switch {
		case err == nil && !last.Value.State.Ended():
			return false, fmt.Errorf("a move of that image %w", store.ErrExists)
		case err != nil && !errors.Is(err, store.ErrNotFound):
			return false, err
		}
		last.Key = moveKey(m.From)
		guards := []clientv3.Cmp{last.Unchanged()}
		for _, id := range []string{m.From.VolumeID, m.To.VolumeID} {
			v, err := ms.volume(ctx, id)
			if err != nil {
				return false, err
			}
			m.ToCreated = v.Value.Created // the destination is the last
			guards = append(guards, store.Present(store.VolumeKeys+id))
		}
		return ms.kv.Put(ctx, last.Key, &m, guards...)
	})
	return m, err
}

func (ms *MoveStore) volume(ctx context.Context, id string) (store.Record[Volume], error) {
	r, err := store.Get[Volume](ctx, ms.kv, store.VolumeKeys+id)
	if err != nil {
		err = fmt.Errorf("volume %s: %w", id, err)
	}
	return r, err
}

// Update changes the move that has the ID and source of m, or returns ErrNotFound. change may run several times.
// The volumes' records follow the new state in the same transaction.
func (ms *MoveStore) Update(ctx context.Context, m *Move, change func(*Move) error) (out Move, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Move](ctx, ms.kv, moveKey(m.From))
		if err == nil && r.Value.ID != m.ID {
			err = store.ErrNotFound
		}
		if err != nil {
			return false, err
		}
		before := r.Value
		if err := change(&r.Value); err != nil {
			return false, err
		}
		var txn moveTransaction
		if err := errors.Join(ms.markVolumes(ctx, &txn, &before, &r.Value), putBack(&txn, &r)); err != nil {
			return false, err
		}
		out = r.Value
		out.Revision, err = txn.commit(ctx, ms.kv)
		return out.Revision != 0, err
	})
	return out, err
}

// markVolumes adds what the change of a move means for the marks of its volumes. One that is gone needs none.
func (ms *MoveStore) markVolumes(ctx context.Context, txn *moveTransaction, before, after *Move) error {
	volumeID, mark := after.To.VolumeID, func(v *Volume) {
		if v.Arriving = withoutFile(v.Arriving, before.arriving()); after.arriving() != 0 {
			v.Arriving = append(v.Arriving, after.Arrival)
		}
	}
	if before.State == MoveFinishing && after.State.Ended() {
		volumeID, mark = after.From.VolumeID, func(v *Volume) { v.Departed = withoutFile(v.Departed, after.File) }
	} else if before.arriving() == after.arriving() {
		return nil
	}
	v, err := ms.volume(ctx, volumeID)
	if errors.Is(err, store.ErrNotFound) && after.arriving() == 0 {
		return nil
	}
	if err != nil {
		return err
	}
	mark(&v.Value)
	return putBack(txn, &v)
}

// arriving returns the file that the move hides at its destination, or 0.
func (m *Move) arriving() uint64 {
	if m.State != MoveCopying {
		return 0
	}
	return m.Arrival
}

func withoutFile(files []uint64, file uint64) []uint64 {
	return slices.DeleteFunc(files, func(other uint64) bool { return other == file })
}

// Forget deletes the record of a move that has ended, unless it has changed since m was read.
func (ms *MoveStore) Forget(ctx context.Context, m *Move) error {
	r := store.Record[Move]{Key: moveKey(m.From), Revision: m.Revision}
	_, err := ms.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, clientv3.OpDelete(r.Key))
	return err
}

// Watch calls changed at the start and after every change of a move, until ctx ends or the watch fails.
func (ms *MoveStore) Watch(ctx context.Context, changed func()) error {
	return ms.kv.WatchPrefix(ctx, store.MoveKeys, func() error { changed(); return nil })
}
