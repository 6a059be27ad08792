package records

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"lunar/appliance/cluster/store"
)

// MaxAlertChannels bounds the receivers of alerts.
const MaxAlertChannels = 16

// AlertChannel is a receiver of alerts.
type AlertChannel struct {
	Name        string `json:"name"`
	ID          string `json:"id"`      // stays when the channel is replaced
	Version     int    `json:"version"` // counts the replacements
	Type        string `json:"type"`
	Level       string `json:"level"`
	Destination string `json:"destination"` // for people, without secrets
	Sealed      []byte `json:"sealed"`      // all settings, sealed by members.Keyring
}

// Channels returns the receivers of alerts, sorted by name.
func (s *AlertStore) Channels(ctx context.Context) ([]AlertChannel, error) {
	stored, _, err := store.List[AlertChannel](ctx, s.kv, store.AlertChannelKeys)
	return store.Values(stored), err
}

// SetChannel adds or replaces a channel. It sets ID and Version.
func (s *AlertStore) SetChannel(ctx context.Context, c AlertChannel) error {
	return store.RetryOnConflict(func() (bool, error) {
		stored, revision, err := store.List[AlertChannel](ctx, s.kv, store.AlertChannelKeys)
		if err != nil {
			return false, err
		}
		all := store.Values(stored)
		switch i := slices.IndexFunc(all, func(old AlertChannel) bool { return old.Name == c.Name }); {
		case i >= 0:
			c.ID, c.Version = all[i].ID, all[i].Version+1
		case len(all) >= MaxAlertChannels:
			return false, fmt.Errorf("%w: at most %d alert channels", store.ErrFull, MaxAlertChannels)
		default:
			c.ID, c.Version = store.NewID(), 1
		}
		return s.kv.Put(ctx, store.AlertChannelKeys+c.Name, c, store.UnchangedSince(store.AlertChannelKeys, revision))
	})
}

// RemoveChannel deletes a channel. It returns ErrNotFound for an unknown name.
func (s *AlertStore) RemoveChannel(ctx context.Context, name string) error {
	return s.remove(ctx, store.AlertChannelKeys+name)
}

// Journal returns the record of what was sent, whose format belongs to package alerts. Without one
// it returns an empty object and revision 0.
func (s *AlertStore) Journal(ctx context.Context) (data json.RawMessage, revision int64, err error) {
	r, err := store.Get[json.RawMessage](ctx, s.kv, store.AlertJournalKey)
	if errors.Is(err, store.ErrNotFound) {
		return json.RawMessage("{}"), 0, nil
	}
	return r.Value, r.Revision, err
}

// SwapJournal replaces the journal if it is still at revision, and reports whether it was.
func (s *AlertStore) SwapJournal(ctx context.Context, revision int64, data json.RawMessage) (bool, error) {
	read := store.Record[json.RawMessage]{Key: store.AlertJournalKey, Revision: revision}
	return s.kv.Put(ctx, store.AlertJournalKey, data, read.Unchanged())
}
