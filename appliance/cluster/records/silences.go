package records

import (
	"context"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxSilences bounds the acknowledged and muted problems.
const MaxSilences = 256

// Silence is an acknowledgement or a mute of a problem. It is replaced as a whole, never edited.
type Silence struct {
	Problem string    `json:"problem"`
	Health  string    `json:"health,omitempty"`
	Until   time.Time `json:"until,omitzero"` // zero for an acknowledgement
	Comment string    `json:"comment,omitempty"`
	By      string    `json:"by,omitempty"`
	Node    string    `json:"node"` // the node that saw the problem
	Created time.Time `json:"created"`
}

// Silences returns all silences, including expired mutes.
func (s *AlertStore) Silences(ctx context.Context) ([]store.Record[Silence], error) {
	stored, _, err := store.List[Silence](ctx, s.kv, store.SilenceKeys)
	return stored, err
}

// PutSilence stores a silence, replacing the silence of the same problem.
func (s *AlertStore) PutSilence(ctx context.Context, silence Silence) error {
	op, err := store.PutOp(store.SilenceKeys+silence.Problem, silence)
	if err != nil {
		return err
	}
	replaced := func(r store.Record[Silence]) bool { return r.Value.Problem == silence.Problem }
	return store.RetryOnConflict(func() (bool, error) {
		all, revision, err := store.List[Silence](ctx, s.kv, store.SilenceKeys)
		if err != nil {
			return false, err
		}
		if len(all) >= MaxSilences && !slices.ContainsFunc(all, replaced) {
			return false, fmt.Errorf("%w: at most %d acknowledged or muted problems", store.ErrFull, MaxSilences)
		}
		return s.kv.Commit(ctx, []clientv3.Cmp{store.UnchangedSince(store.SilenceKeys, revision)}, op)
	})
}

// RemoveSilence deletes a silence, or returns ErrNotFound.
func (s *AlertStore) RemoveSilence(ctx context.Context, problem string) error {
	return s.remove(ctx, store.SilenceKeys+problem)
}

// ExpireSilence deletes a silence unless it was replaced after it was read.
func (s *AlertStore) ExpireSilence(ctx context.Context, r store.Record[Silence]) error {
	_, err := s.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, clientv3.OpDelete(store.SilenceKeys+r.Value.Problem))
	return err
}
