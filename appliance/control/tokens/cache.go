package tokens

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

const (
	// maxAge is how long a copy of the tokens is trusted. All releases must agree on it.
	maxAge = time.Second
	// revokeWait outlasts every node's copy, with a margin for clocks of different speed.
	revokeWait = maxAge + maxAge/20
	// quickTimeout bounds a read after one has failed, so that clients soon try another node.
	quickTimeout = 2 * time.Second
)

// tokenSource reads the tokens linearizably.
type tokenSource interface {
	Version(ctx context.Context) (string, error)
	All(ctx context.Context) ([]records.AccessToken, error)
}

// tokenSet is an immutable copy of the tokens.
type tokenSet struct {
	asked   time.Time // it has every change that was complete by then
	version string
	byHash  map[string]*records.AccessToken
}

// tokenCache lets concurrent requests share one read of the database.
type tokenCache struct {
	source  tokenSource
	reader  chan struct{} // a lock that is held during a read
	current atomic.Pointer[tokenSet]
	failing atomic.Bool
}

func newTokenCache(source tokenSource) *tokenCache {
	c := &tokenCache{source: source, reader: make(chan struct{}, 1)}
	c.current.Store(&tokenSet{})
	return c
}

// get returns a copy that has all changes except those of the last age.
func (c *tokenCache) get(ctx context.Context, age time.Duration) (*tokenSet, error) {
	since := time.Now().Add(-age)
	if set := c.current.Load(); set.asked.After(since) {
		return set, nil
	}
	limit := store.CallTimeout
	if c.failing.Load() {
		limit = quickTimeout
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case c.reader <- struct{}{}:
		defer func() { <-c.reader }()
	case <-limited.Done():
		return nil, fmt.Errorf("%w: %w", store.ErrUnavailable, limited.Err())
	}
	if set := c.current.Load(); set.asked.After(since) {
		return set, nil
	}
	set, err := c.read(limited)
	if ctx.Err() == nil {
		c.failing.Store(err != nil)
	}
	return set, err
}

// read confirms or replaces the copy. The caller holds reader.
func (c *tokenCache) read(ctx context.Context) (_ *tokenSet, err error) {
	old := c.current.Load()
	set := &tokenSet{asked: time.Now(), byHash: old.byHash}
	if set.version, err = c.source.Version(ctx); err != nil {
		return nil, err
	}
	if set.version != old.version {
		all, err := c.source.All(ctx)
		if err != nil {
			return nil, err
		}
		set.byHash = make(map[string]*records.AccessToken, len(all))
		for i := range all {
			set.byHash[all[i].Hash] = &all[i]
		}
	}
	c.current.Store(set)
	return set, nil
}
