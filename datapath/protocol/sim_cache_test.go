package protocol

import (
	"maps"
	"testing"

	"lunar/internal/seeds"
)

// The simulation of the read cache (read-cache.md) has several images that share blocks. It runs the real RangeTable,
// Term, View and HeldDelegations. What packages coordinator, volume and readcache do around them is modeled, because
// this package may not import those. Every change is durable at once; TestSimulation examines the journal.

// The invariants that it checks.
const (
	// While a holder can use a delegation, the block keeps its address and content, and no holder may write it.
	delegatedStays = "DelegatedStays"
	// A read stores nothing if its block has changed since it began.
	ticketOnce = "TicketOnce"
	// When a block changes, no cache has it under its offset in the image.
	removeBeforeChange = "RemoveBeforeChange"
	// A hit returns what the image has at that moment.
	hitIsCurrent = "HitIsCurrent"
)

// cacheMutant leaves out one rule of the read cache.
type cacheMutant struct {
	cachesAnyShared      bool // a holder takes a Shared grant for a delegation
	noLocalRecall        bool // a first write recalls only the other nodes
	ignoresNeighbors     bool // a first write looks only for a delegation of its own block
	unsharingGrants      bool // a delegated block that has lost its other owners is granted for writing
	overwritesDelegated  bool // the coordinator overwrites such a block without a recall
	delegatesKept        bool // a region with a kept range is delegated
	acceptsOvertaken     bool // a recall does not affect an answer that is on its way
	trustsAddress        bool // an entry outlives the delegation that has filled it
	keepsWhenClosed      bool // a closed image keeps its delegations
	lateTicket           bool // a read takes its ticket when it has ended
	ticketDuringChange   bool
	removesAfterChange   bool
	keepsAfterWriteGrant bool // private blocks stay cached when another node may write the image
	cachesBeforeBarrier  bool
	cachesAfterTerm      bool // a local holder uses the cache after its coordinator has ended
	keepsInNewTerm       bool // a node calls a new coordinator while it has delegations
	noLeaseCheck         bool
	writesBeforeClaims   bool // a successor that finds the mark writes at once
	grantsBeforeClaims   bool // it grants writing at once
	noMark               bool
	oldReleaseMounts     bool // the mark has a form that release 0.8 ignores
	clearsWithoutRecall  bool // a handover clears the mark, and recalls nothing
	clearsBeforeClaims   bool // it clears a mark that still stands for delegations of an earlier term
	expelsAtProof        bool // a fence agent's proof expels a node whose lease still lasts
}

func TestCacheSimulation(t *testing.T) {
	_, replay := seeds.Replay(t)
	list, tally := seeds.List(t, 300), map[string]int{}
	for _, seed := range list {
		s := newCacheSim(seed, cacheMutant{}, tally)
		if replay {
			s.trace = t.Logf
		}
		if err := s.run(); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
	t.Log(tally)
	for _, name := range []string{
		"hit of a private block", "hit of a local delegation", "hit of a remote delegation", "hit across images",
		"hit after a takeover", "hit refused without a lease", "void ticket", "overtaken answer", "failed recall",
		"delegated address reused", "neighbor moved", "overwrite by the last owner", "wait for the claims",
		"handover clears the mark", "release 0.8 mounts", "release 0.8 refuses",
	} {
		if len(list) >= 100 && tally[name] == 0 {
			t.Errorf("no seed had the event %q", name)
		}
	}
}

// A seed that has found a fault is of use only if it takes the same course again.
func TestCacheSimulationRepeats(t *testing.T) {
	for _, seed := range seeds.Fixed(5) {
		first, second := map[string]int{}, map[string]int{}
		for _, tally := range []map[string]int{first, second} {
			if err := newCacheSim(seed, cacheMutant{}, tally).run(); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
		if !maps.Equal(first, second) {
			t.Errorf("seed %d: first %v, then %v", seed, first, second)
		}
	}
}
