package protocol

import (
	"strings"
	"testing"
)

var cacheMutants = map[string]struct {
	cacheMutant
	breaks string // the invariant that the rule upholds
	from   uint64 // the first seed, one that finds it soon
}{
	"cache any Shared extent":         {cacheMutant{cachesAnyShared: true}, delegatedStays, 1},
	"omit the local recall":           {cacheMutant{noLocalRecall: true}, delegatedStays, 1},
	"ignore the neighbors of a fill":  {cacheMutant{ignoresNeighbors: true}, delegatedStays, 1},
	"let unsharing grant writing":     {cacheMutant{unsharingGrants: true}, delegatedStays, 1},
	"overwrite a delegated block":     {cacheMutant{overwritesDelegated: true}, delegatedStays, 1},
	"delegate beside a kept range":    {cacheMutant{delegatesKept: true}, delegatedStays, 1},
	"accept an overtaken delegation":  {cacheMutant{acceptsOvertaken: true}, delegatedStays, 1},
	"keep delegations when closed":    {cacheMutant{keepsWhenClosed: true}, delegatedStays, 1},
	"trust an address alone":          {cacheMutant{trustsAddress: true}, hitIsCurrent, 1},
	"take the ticket after the read":  {cacheMutant{lateTicket: true}, ticketOnce, 1},
	"issue a ticket during a change":  {cacheMutant{ticketDuringChange: true}, ticketOnce, 1},
	"remove only after a change":      {cacheMutant{removesAfterChange: true}, removeBeforeChange, 1},
	"keep blocks after a write grant": {cacheMutant{keepsAfterWriteGrant: true}, removeBeforeChange, 1},
	"cache before the barrier":        {cacheMutant{cachesBeforeBarrier: true}, removeBeforeChange, 1},
	"cache after the end of the term": {cacheMutant{cachesAfterTerm: true}, delegatedStays, 1},
	"keep delegations in a new term":  {cacheMutant{keepsInNewTerm: true}, delegatedStays, 1},
	"omit the lease check":            {cacheMutant{noLeaseCheck: true}, hitIsCurrent, 1},
	"write before the claims":         {cacheMutant{writesBeforeClaims: true}, delegatedStays, 1},
	"grant writing before the claims": {cacheMutant{grantsBeforeClaims: true}, delegatedStays, 1},
	"omit the mark":                   {cacheMutant{noMark: true}, delegatedStays, 1},
	"let release 0.8 ignore the mark": {cacheMutant{oldReleaseMounts: true}, delegatedStays, 1},
	"clear the mark without a recall": {cacheMutant{clearsWithoutRecall: true}, delegatedStays, 1},
	"clear the mark before claims":    {cacheMutant{clearsBeforeClaims: true}, delegatedStays, 1},
	"expel at the proof of an agent":  {cacheMutant{expelsAtProof: true}, delegatedStays, 1},
}

// TestCacheMutants leaves out one rule at a time: the simulation has to find out.
func TestCacheMutants(t *testing.T) {
	for name, c := range cacheMutants {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			for seed := c.from; seed < c.from+5000; seed++ {
				s := newCacheSim(seed, c.cacheMutant, map[string]int{})
				s.only = c.breaks
				if err := s.run(); err != nil {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Fatalf("no seed breaks %s", c.breaks)
		})
	}
}
