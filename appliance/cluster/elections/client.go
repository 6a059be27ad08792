package elections

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// IncarnationLog remembers this node's incarnations outside the database, to detect a rollback. An
// error from either method prevents the new session.
type IncarnationLog interface {
	// CheckIncarnation receives the database's counter before a session is created.
	CheckIncarnation(counter uint64) error
	// RecordIncarnation receives the number of a new session before it is used.
	RecordIncarnation(incarnation uint64) error
}

// Counter is the number of a node's latest session. It is stored as a string while package members locks the node out.
type Counter uint64

// UnmarshalJSON implements json.Unmarshaler.
func (c *Counter) UnmarshalJSON(data []byte) error {
	return json.Unmarshal(bytes.Trim(data, `"`), (*uint64)(c))
}

// Client is one node's access to sessions and elections. It is safe for concurrent use.
type Client struct {
	kv           *store.KV
	incarnations IncarnationLog
}

// NewClient returns a client for the node that kv names.
func NewClient(kv *store.KV, incarnations IncarnationLog) *Client {
	return &Client{kv: kv, incarnations: incarnations}
}

// CheckNoneRunning waits for the longest session TTL, and returns ErrInUse if a node has renewed
// its session in that time.
func CheckNoneRunning(ctx context.Context, kv *store.KV) error {
	before, _, err := store.List[renewalRecord](ctx, kv, store.RenewalKeys)
	if err != nil {
		return err
	}
	wait := MinTTL
	for i := range before {
		wait = max(wait, min(before[i].Value.TTL, MaxTTL))
	}
	_ = clock.Sleep(ctx, wait)
	after, _, err := store.List[renewalRecord](ctx, kv, store.RenewalKeys)
	if err != nil {
		return err
	}
	revisions := map[string]int64{}
	for i := range before {
		revisions[before[i].Key] = before[i].Revision
	}
	for i := range after {
		if r := &after[i]; revisions[r.Key] != r.Revision {
			return fmt.Errorf("%w: node %s is running: stop lunard on all nodes first",
				store.ErrInUse, r.Key[len(store.RenewalKeys):])
		}
	}
	return nil
}

// LastIncarnation returns the number of a node's latest session, live or ended, or 0 if it had
// none.
func (db *Client) LastIncarnation(ctx context.Context, node string) (uint64, error) {
	r, err := store.Get[Counter](ctx, db.kv, store.IncarnationKeys+node)
	if errors.Is(err, store.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("cluster: last session of node %q: %w", node, err)
	}
	return uint64(r.Value), nil
}
