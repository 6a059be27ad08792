package records

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxMovedTargets bounds the targets that map a moving image, since one transaction changes them all.
const MaxMovedTargets = 100

// MaxSwapBytes bounds the records in that transaction. It leaves room for their keys below store.MaxRequestSize.
const MaxSwapBytes = 1984 << 10

// FitsSwap predicts whether the swap of an image in these targets stays within MaxSwapBytes. volumeBytes is the
// sum of both volumes' StoredSize.
func FitsSwap(targets map[*Target]bool, volumeBytes int) bool {
	size := 32 << 10 // for the move's own record, and for longer paths
	for t := range targets {
		size += encodedSize(t)
	}
	return size+volumeBytes <= MaxSwapBytes
}

// StoredSize returns the bytes of the volume's record.
func (v *Volume) StoredSize() int { return encodedSize(v) }

// ErrMoveSuperseded means that a move, or its source, has another coordinator or attempt by now.
var ErrMoveSuperseded = errors.New("another attempt has taken the move over")

// moveTransaction writes records back, if none of them has changed since it was read.
type moveTransaction struct {
	guards []clientv3.Cmp
	ops    []clientv3.Op
}

func putBack[T any](txn *moveTransaction, r *store.Record[T]) error {
	op, err := r.PutOp()
	txn.guards, txn.ops = append(txn.guards, r.Unchanged()), append(txn.ops, op)
	return err
}

func (txn *moveTransaction) size() (bytes int) {
	for _, op := range txn.ops {
		bytes += len(op.ValueBytes())
	}
	return bytes
}

// commit returns the new revision, or 0 if a condition has failed.
func (txn *moveTransaction) commit(ctx context.Context, kv *store.KV) (int64, error) {
	if err := kv.CheckSpace(txn.ops); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := kv.Etcd.Txn(ctx).If(txn.guards...).Then(txn.ops...).Commit()
	if err != nil {
		return 0, store.Unavailable(err)
	}
	if !resp.Succeeded {
		return 0, nil
	}
	return resp.Header.Revision, nil
}

// SwapProposal is the one transaction that makes a move's destination the image. It is prepared ahead, so
// that the hold waits for a single write of the database.
type SwapProposal struct {
	// Ballot is the revision of the move's record. Any write of that record voids the proposal.
	Ballot int64

	kv  *store.KV
	txn moveTransaction
}

// Propose prepares the swap of m, which the caller has just written. The swap moves the image's LUNs and settings,
// and marks its old file as departed. It holds only while the source has the coordinator of that epoch,
// so each successor finds the mark when it mounts.
func (ms *MoveStore) Propose(ctx context.Context, m *Move, epoch uint64) (*SwapProposal, error) {
	p := &SwapProposal{Ballot: m.Revision, kv: ms.kv}
	r, err := store.Get[Move](ctx, ms.kv, moveKey(m.From))
	if err != nil {
		return nil, err
	}
	term, err := store.Get[struct {
		Epoch uint64 `json:"epoch"`
	}](ctx, ms.kv, store.SuccessionKeys+m.From.VolumeID)
	switch {
	case err != nil:
		return nil, err
	case term.Value.Epoch != epoch:
		return nil, ErrMoveSuperseded
	case r.Revision != m.Revision || m.State != MoveCopying || m.Cancel || m.Failure != "":
		return nil, store.ErrConflict
	}
	p.txn.guards = append(p.txn.guards, term.Unchanged())
	r.Value.State, r.Value.Waiting, r.Value.Slowed = MoveFinishing, "", false
	if err := errors.Join(putBack(&p.txn, &r), ms.swapVolumes(ctx, &p.txn, m), ms.swapLUNs(ctx, &p.txn, m)); err != nil {
		return nil, err
	}
	if p.txn.size() > MaxSwapBytes {
		return nil, fmt.Errorf("%w: the records of the image's targets and of both volumes exceed %d KiB; unmap "+
			"the image from some targets", store.ErrFull, MaxSwapBytes>>10)
	}
	return p, ms.kv.CheckSpace(p.txn.ops)
}

func (ms *MoveStore) swapVolumes(ctx context.Context, txn *moveTransaction, m *Move) error {
	from, fromErr := ms.volume(ctx, m.From.VolumeID)
	to, toErr := ms.volume(ctx, m.To.VolumeID)
	if err := errors.Join(fromErr, toErr); err != nil {
		return err
	}
	if from.Value.Ejecting || to.Value.Ejecting || !to.Value.Created.Equal(m.ToCreated) ||
		!slices.Contains(to.Value.Arriving, m.Arrival) {
		return fmt.Errorf("the source or destination volume is being ejected or replaced: %w", store.ErrConflict)
	}
	from.Value.Departed = append(from.Value.Departed, m.File)
	to.Value.Arriving = withoutFile(to.Value.Arriving, m.Arrival)
	if err := CarryImageSettings(&from.Value, m.From.Path, &to.Value, m.To.Path); err != nil {
		return err
	}
	return errors.Join(putBack(txn, &from), putBack(txn, &to), ms.swapForward(ctx, txn, m, &from.Value, &to.Value))
}

// BeginEjecting sets Ejecting, which prevents every swap of the volume. Without force it returns ErrInUse while a move
// from or to the volume is between its swap and its end, unless that move is canceled. A swap changes the records of both
// volumes, so none comes between the check and the change.
func (c *Catalog) BeginEjecting(ctx context.Context, id string, force bool) (Volume, error) {
	return c.UpdateVolume(ctx, id, func(v *Volume) error {
		v.Ejecting = true
		if force {
			return nil
		}
		moves, err := c.MoveStore().List(ctx)
		if err != nil {
			return err
		}
		for i := range moves {
			if m := &moves[i]; m.State == MoveFinishing && !m.Cancel && m.Involves(id) {
				return fmt.Errorf("volume %s is %w: the move of image %s is finishing", v.Name, store.ErrInUse, m.From.Path)
			}
		}
		return nil
	})
}

// CarryImageSettings moves the settings of an image from one volume's record to another's. A limit that it
// had from a folder becomes its own, unless the new folder has the same. It returns ErrFull if there is no room.
func CarryImageSettings(from *Volume, fromPath string, to *Volume, toPath string) error {
	settings := from.ImageSettings(fromPath)
	if limit := from.IOLimit(fromPath); limit != (IOLimit{}) && limit != to.IOLimit(toPath) {
		settings.IOLimit = limit
	}
	from.DeleteImageSettings(fromPath)
	return to.ChangeImageSettings(toPath, func(s *ImageSettings) { *s = settings })
}

func (ms *MoveStore) swapLUNs(ctx context.Context, txn *moveTransaction, m *Move) error {
	targets, revision, err := store.List[Target](ctx, ms.kv, store.TargetKeys)
	if err != nil {
		return err
	}
	txn.guards = append(txn.guards, store.UnchangedSince(store.TargetKeys, revision))
	txn.ops = append(txn.ops, lunVersionOp())
	count := 0
	for i := range targets {
		mapsIt := false
		for j := range targets[i].Value.LUNs {
			switch l := &targets[i].Value.LUNs[j]; l.Place() {
			case m.From:
				l.VolumeID, l.Path, mapsIt = m.To.VolumeID, m.To.Path, true
			case m.To:
				return fmt.Errorf("the new name is %w: target %s maps it", store.ErrInUse, targets[i].Value.Name)
			}
		}
		if !mapsIt {
			continue
		}
		if strings.HasPrefix(targets[i].Value.Name, store.AttachedPrefix) && !m.Forward {
			return fmt.Errorf("the image is %w: a plugin has attached it by its name", store.ErrInUse)
		}
		if count++; count > MaxMovedTargets {
			return fmt.Errorf("%w: more than %d targets map the image", store.ErrFull, MaxMovedTargets)
		}
		if err := putBack(txn, &targets[i]); err != nil {
			return err
		}
	}
	return nil
}

// Place returns where a LUN's image is.
func (l *LUN) Place() ImagePlace { return ImagePlace{l.VolumeID, l.Path} }

// Commit reports whether this call has made the swap. After an error it may still take effect: see Settle.
func (p *SwapProposal) Commit(ctx context.Context) (bool, error) {
	revision, err := p.txn.commit(ctx, p.kv)
	return revision != 0, err
}

// Settle voids the proposal with that ballot, unless it has been committed. It returns the ID of the file that
// the move with that ID has made the image, or 0 if it has not, or is forgotten.
func (ms *MoveStore) Settle(ctx context.Context, id string, from ImagePlace, ballot int64) (arrival uint64, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Move](ctx, ms.kv, moveKey(from))
		switch {
		case errors.Is(err, store.ErrNotFound):
			return true, nil
		case err != nil:
			return false, err
		case r.Value.ID == id && (r.Value.Swapped() || r.Value.Lost):
			arrival = r.Value.Arrival
			return true, nil
		case r.Revision != ballot:
			return true, nil
		}
		var txn moveTransaction
		if err := putBack(&txn, &r); err != nil {
			return false, err
		}
		revision, err := txn.commit(ctx, ms.kv)
		return revision != 0, err
	})
	return arrival, err
}
