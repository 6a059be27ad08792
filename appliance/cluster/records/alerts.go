package records

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/secret"
)

// MaxRaisedAlerts bounds the alerts that are raised at one time.
const MaxRaisedAlerts = 1024

// RaisedAlert is a problem that a part of a node has reported, and that stays until it is resolved.
type RaisedAlert struct {
	Key    string `json:"key"`
	Health string `json:"health"`
	About  string `json:"about"`
	Text   string `json:"text"`
	Advice string `json:"advice,omitempty"`
	Kind   string `json:"kind,omitempty"`
}

// AlertStore reads and writes the records of package alerts.
type AlertStore struct{ kv *store.KV }

// AlertStore returns the part of the catalog that holds alerts.
func (c *Catalog) AlertStore() *AlertStore { return &AlertStore{c.kv} }

// Raised returns the raised alerts, sorted by key.
func (s *AlertStore) Raised(ctx context.Context) ([]RaisedAlert, error) {
	stored, _, err := store.List[RaisedAlert](ctx, s.kv, store.RaisedAlertKeys)
	for i := range stored {
		stored[i].Value.Text = secret.WithoutHookCommand(stored[i].Value.Text)
	}
	return store.Values(stored), err
}

// Raise stores an alert, replacing that of the same key. It writes nothing if that is equal.
func (s *AlertStore) Raise(ctx context.Context, a RaisedAlert) error {
	all, err := s.Raised(ctx)
	if err != nil {
		return err
	}
	others := 0
	for _, old := range all {
		if old == a {
			return nil
		}
		if old.Key != a.Key {
			others++
		}
	}
	if others >= MaxRaisedAlerts {
		return fmt.Errorf("%w: at most %d alerts", store.ErrFull, MaxRaisedAlerts)
	}
	_, err = s.kv.Put(ctx, store.RaisedAlertKeys+a.Key, a)
	return err
}

// Resolve deletes a raised alert. It writes nothing and returns ErrNotFound if there is none.
func (s *AlertStore) Resolve(ctx context.Context, key string) error {
	return s.remove(ctx, store.RaisedAlertKeys+key)
}

func (s *AlertStore) remove(ctx context.Context, key string) error {
	_, err := store.Get[struct{}](ctx, s.kv, key)
	if err == nil {
		_, err = s.kv.Commit(ctx, nil, clientv3.OpDelete(key))
	}
	return err
}
