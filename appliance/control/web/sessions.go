package web

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"sync"
	"sync/atomic"
	"time"
)

// The bounds of sessions.
const (
	maxSessions     = 256
	maxUserSessions = 16
	idleLimit       = 30 * time.Minute // without a request made by the user
	ageLimit        = 12 * time.Hour
	maxCalls        = 16 // concurrent requests per session
	maxStreams      = 4  // long-lived ones among them
)

// browserSession is the state of one signed-in browser.
type browserSession struct {
	key     sessionKey
	user    string
	role    string
	version string // User.Version at sign-in
	csrf    string
	subject string // at the OpenID provider
	totp    bool
	begun   time.Time
	used    time.Time // guarded by sessionStore.mu, as are the counts
	calls   int
	streams int
	ended   atomic.Bool // on purpose, not by its age

	proof atomic.Pointer[identityProof] // of the latest reauthentication
}

type sessionKey [sha256.Size]byte

// sessionStore keeps sessions in memory, so a restart signs everyone out. It stores only hashes of
// the session IDs.
type sessionStore struct {
	now func() time.Time

	mu  sync.Mutex // guards all
	all map[sessionKey]*browserSession
}

func newSessionStore(now func() time.Time) *sessionStore {
	return &sessionStore{now: now, all: map[sessionKey]*browserSession{}}
}

func randomToken() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails
	return base64.RawURLEncoding.EncodeToString(b)
}

func keyOf(id string) sessionKey { return sha256.Sum256([]byte(id)) }

// begin creates a session. At a limit it evicts the least recently used one.
func (s *sessionStore) begin(u User) (id string, _ *browserSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	s.expire(now)
	s.makeRoom(maxUserSessions, func(o *browserSession) bool { return o.user == u.Name })
	s.makeRoom(maxSessions, func(*browserSession) bool { return true })
	id = randomToken()
	session := &browserSession{user: u.Name, role: u.Role, version: u.Version, csrf: randomToken(), begun: now, used: now}
	session.totp = u.TOTP
	session.subject = u.subject
	session.key = keyOf(id)
	s.all[session.key] = session
	return id, session
}

func (s *sessionStore) expire(now time.Time) {
	for k, o := range s.all {
		if now.Sub(o.used) > idleLimit || now.Sub(o.begun) > ageLimit {
			delete(s.all, k)
		}
	}
}

// makeRoom evicts the least recently used matching session if limit or more match.
func (s *sessionStore) makeRoom(limit int, match func(*browserSession) bool) {
	var oldest sessionKey
	var least *browserSession
	n := 0
	for k, o := range s.all {
		if !match(o) {
			continue
		}
		n++
		if least == nil || o.used.Before(least.used) {
			oldest, least = k, o
		}
	}
	if n >= limit {
		delete(s.all, oldest)
	}
}

// find returns the session with that ID, or nil. With touch it resets the idle timer.
func (s *sessionStore) find(id string, touch bool) *browserSession {
	return s.findByKey(keyOf(id), touch)
}

func (s *sessionStore) findByKey(key sessionKey, touch bool) *browserSession {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	s.expire(now)
	session := s.all[key]
	if session != nil && touch {
		session.used = now
	}
	return session
}

func (s *sessionStore) end(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if session := s.all[keyOf(id)]; session != nil {
		session.ended.Store(true)
	}
	delete(s.all, keyOf(id))
}

func (s *sessionStore) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, session := range s.all {
		session.ended.Store(true)
	}
	clear(s.all)
}

// count returns the number of live sessions.
func (s *sessionStore) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire(s.now())
	return len(s.all)
}

// admitCall counts a running request until done is called. ok is false at the session's limit.
func (s *sessionStore) admitCall(session *browserSession, stream bool) (done func(), ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if session.calls >= maxCalls || stream && session.streams >= maxStreams {
		return nil, false
	}
	session.calls++
	if stream {
		session.streams++
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		session.calls--
		if stream {
			session.streams--
		}
	}, true
}
