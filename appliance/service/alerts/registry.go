package alerts

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
)

// Registry holds the problems that a status cannot observe, such as a backup that failed. They are
// stored in the cluster, so any node may resolve what another has raised.
type Registry struct {
	log   *slog.Logger
	store *records.AlertStore

	mu       sync.Mutex                      // guards unstored, and orders the writes
	unstored map[string]*records.RaisedAlert // by key; nil: resolved
}

// NewRegistry returns a Registry. It starts no goroutine.
func NewRegistry(log *slog.Logger, s *records.AlertStore) *Registry {
	return &Registry{log: log, store: s, unstored: map[string]*records.RaisedAlert{}}
}

// Raise reports a problem until Resolve is called with its key. Raising that key again replaces the
// problem. If the database does not answer, the change is retried in the background.
func (r *Registry) Raise(ctx context.Context, p api.Problem) {
	r.set(ctx, p.Key, &records.RaisedAlert{
		Key: p.Key, Kind: p.Kind, Health: string(p.Health),
		About: truncate(p.About, maxText), Text: truncate(p.Text, maxText), Advice: truncate(p.Advice, maxText),
	})
}

// Resolve ends the problem of that key, if there is one.
func (r *Registry) Resolve(ctx context.Context, key string) { r.set(ctx, key, nil) }

// ResolveIfRaised is Resolve for periodic checks. Without quorum, Resolve outlasts ctx and would delay a handover.
func (r *Registry) ResolveIfRaised(ctx context.Context, key string) error {
	keys, err := r.Keys(ctx)
	if slices.Contains(keys, key) {
		r.Resolve(ctx, key)
	}
	return err
}

// Keys returns the keys of the problems that are raised, by any node.
func (r *Registry) Keys(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	stored, err := r.store.Raised(ctx)
	var keys []string
	for _, a := range stored {
		if _, changed := r.unstored[a.Key]; !changed {
			keys = append(keys, a.Key)
		}
	}
	for key, a := range r.unstored {
		if a != nil {
			keys = append(keys, key)
		}
	}
	return keys, err
}

func (r *Registry) set(ctx context.Context, key string, a *records.RaisedAlert) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.unstored, key)
	if err := r.write(ctx, key, a); err != nil {
		r.log.Warn("the alert is not recorded yet", "alert", key, "error", err)
		if len(r.unstored) < records.MaxRaisedAlerts {
			r.unstored[key] = a
		}
	}
}

func (r *Registry) write(ctx context.Context, key string, a *records.RaisedAlert) error {
	if a != nil {
		return r.store.Raise(ctx, *a)
	}
	if err := r.store.Resolve(ctx, key); !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return nil
}

// flush retries the changes that the database did not take.
func (r *Registry) flush(ctx context.Context) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, operation.RecordTimeout)
	defer cancel()
	for key, a := range r.unstored {
		if r.write(ctx, key, a) != nil {
			return
		}
		delete(r.unstored, key)
	}
}
