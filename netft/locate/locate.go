// Package locate finds peers whose saved addresses are stale, as after a whole cluster has moved to
// another subnet. Only the cluster's database could correct those addresses, and it needs routes first.
//
// For each missing peer a Finder issues a query every Pause, which the caller sends to all machines on
// each of its links. The peer answers, and the answer's interface and source address are a next hop to
// it. The Finder is a pure state machine without clock, goroutine or I/O.
//
// # The caller's duties
//
// Call Want whenever the missing peers change, and Next several times per Pause. Authenticate answers
// before passing them to Answer. Call all methods from one goroutine at a time.
package locate

import (
	"net/netip"
	"slices"
	"time"
)

// Pause is the time between two queries for a peer, and before the first. Heartbeats find a peer with
// correct addresses sooner, so an ordinary start sends no query.
const Pause = time.Second

// maxUnanswered is the number of queries that a location may leave unanswered.
const maxUnanswered = 3

// Location is a next hop to a peer.
type Location struct {
	Interface int // index of the local interface
	Address   netip.Addr
}

// Query asks for a peer. Its answer must repeat the ID.
type Query struct {
	Peer uint16
	ID   uint64
}

// rule is a set of rules. The simulation disables each in turn to prove that it notices.
type rule uint8

const (
	ruleDelay  rule = 1 << iota // the first query waits for a Pause
	ruleLatest                  // only an answer to the latest query counts
	ruleSticky                  // a location that answers is kept
	ruleExpiry                  // a location that does not answer is dropped
)

// Finder searches for the missing peers. Its zero value is ready for use.
type Finder struct {
	searches []peerSearch
	lastID   uint64
	disabled rule // set only by the simulation
}

type peerSearch struct {
	peer       uint16
	due        time.Duration // of the next query
	id         uint64        // of the latest query; 0 before the first
	found      Location      // zero if there is none
	unanswered int           // queries since found last answered
}

func (f *Finder) enabled(r rule) bool { return f.disabled&r == 0 }

func (f *Finder) search(peer uint16) *peerSearch {
	if i := slices.IndexFunc(f.searches, func(s peerSearch) bool { return s.peer == peer }); i >= 0 {
		return &f.searches[i]
	}
	return nil
}

// Want replaces the missing peers. Those that stay keep their state.
func (f *Finder) Want(now time.Duration, peers []uint16) {
	f.searches = slices.DeleteFunc(f.searches, func(s peerSearch) bool { return !slices.Contains(peers, s.peer) })
	if f.enabled(ruleDelay) {
		now += Pause
	}
	for _, peer := range peers {
		if f.search(peer) == nil {
			f.searches = append(f.searches, peerSearch{peer: peer, due: now})
		}
	}
}

// Next returns the queries that are due, and whether a location has expired.
func (f *Finder) Next(now time.Duration) (queries []Query, changed bool) {
	for i := range f.searches {
		s := &f.searches[i]
		if now < s.due {
			continue
		}
		if s.found.Address.IsValid() && s.unanswered >= maxUnanswered && f.enabled(ruleExpiry) {
			s.found = Location{}
			changed = true
		}
		f.lastID++
		s.id = f.lastID
		s.due = now + Pause
		s.unanswered++
		queries = append(queries, Query{s.peer, s.id})
	}
	return queries, changed
}

// Answer records that a query was answered from a location, and reports whether Found has changed.
func (f *Finder) Answer(q Query, from Location) (changed bool) {
	s := f.search(q.Peer)
	if s == nil || s.id == 0 || q.ID != s.id && f.enabled(ruleLatest) {
		return false
	}
	if !s.found.Address.IsValid() || !f.enabled(ruleSticky) {
		changed = s.found != from
		s.found = from
	}
	if s.found == from {
		s.unanswered = 0
	}
	return changed
}

// Found returns the location of a missing peer.
func (f *Finder) Found(peer uint16) (Location, bool) {
	if s := f.search(peer); s != nil {
		return s.found, s.found.Address.IsValid()
	}
	return Location{}, false
}
