package web

import (
	"context"
	"errors"
	"sync"
	"time"
)

// userCacheTTL is how long a cached user is trusted. lookupTimeout bounds a database query.
const (
	userCacheTTL  = 5 * time.Second
	lookupTimeout = 2 * time.Second
	maxName       = 64
)

// userCache avoids a database query per request. While the database is unavailable, sessions stay
// valid: the console is needed most when the cluster has a fault, and sessions expire anyway.
type userCache struct {
	users Users
	now   func() time.Time

	mu  sync.Mutex // guards all
	all map[string]cachedUser
}

type cachedUser struct {
	version string // empty: the user does not exist
	role    string
	fetched time.Time
}

func newUserCache(users Users, now func() time.Time) *userCache {
	return &userCache{users: users, now: now, all: map[string]cachedUser{}}
}

// unchanged reports whether a session's user has the same version and role as at sign-in.
func (k *userCache) unchanged(ctx context.Context, s *browserSession) bool {
	k.mu.Lock()
	u, ok := k.all[s.user]
	k.mu.Unlock()
	if !ok || k.now().Sub(u.fetched) >= userCacheTTL {
		u = k.refresh(ctx, s, u)
	}
	return u.version == s.version && u.role == s.role
}

// refresh queries the database. It ignores the cancellation of ctx, because a removed user could
// otherwise stay signed in by aborting requests.
func (k *userCache) refresh(ctx context.Context, s *browserSession, last cachedUser) cachedUser {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookupTimeout)
	defer cancel()
	u, err := k.users.WebUser(ctx, s.user)
	next := cachedUser{version: u.Version, role: u.Role}
	switch {
	case errors.Is(err, ErrNoUser):
		next = cachedUser{}
	case err != nil && last.fetched.IsZero():
		next = cachedUser{version: s.version, role: s.role}
	case err != nil:
		next = last
	}
	k.set(s.user, next)
	return next
}

// set caches a user's current state.
func (k *userCache) set(name string, u cachedUser) {
	u.fetched = k.now()
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.all) >= maxSessions {
		clear(k.all)
	}
	k.all[name] = u
}
