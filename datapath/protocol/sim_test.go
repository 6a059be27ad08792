package protocol

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"lunar/internal/seeds"
)

// TestSimulation runs the coordinators' and the holders' state machines over a model of file
// system, device, network and machines; one seed decides everything that happens.
func TestSimulation(t *testing.T) {
	if seed, ok := seeds.Replay(t); ok {
		s := newSim(seed, mutant{})
		s.trace = t.Logf
		if err := s.run(); err != nil {
			t.Fatal(err)
		}
		return
	}
	list, workers := seeds.List(t, 1500), runtime.GOMAXPROCS(0)
	tallies := make(chan map[string]int)
	for w := range workers {
		go func() {
			tally := map[string]int{}
			for i := w; i < len(list) && !t.Failed(); i += workers {
				if err := simulate(list[i], mutant{}, tally); err != nil {
					t.Errorf("LUNAR_SEED=%d: %v", list[i], err)
				}
			}
			tallies <- tally
		}()
	}
	total := map[string]int{}
	for range workers {
		for name, n := range <-tallies {
			total[name] += n
		}
	}
	t.Log(total)
	if len(list) >= 100 && total["read access kept"] == 0 {
		t.Error("no node kept its read access through a snapshot")
	}
}

// simulate runs one seed, with faults and then without, until nothing is left to happen.
func simulate(seed uint64, m mutant, tally map[string]int) error {
	s := newSim(seed, m)
	defer func() {
		for name, n := range s.tally {
			if tally != nil {
				tally[name] += n
			}
		}
	}()
	return s.run()
}

func (s *sim) run() error {
	for step := 0; step < 20_000; step++ {
		s.calm = step >= simSteps
		if !s.step() && s.calm {
			break
		}
		if err := s.check(); err != nil {
			return fmt.Errorf("step %d: %w", step, err)
		}
	}
	return s.ended()
}

func finds(err error, invariants string) bool {
	return slices.ContainsFunc(strings.Fields(invariants), func(name string) bool { return strings.Contains(err.Error(), name) })
}

// TestMutants leaves out one rule at a time: the simulation has to find out.
func TestMutants(t *testing.T) {
	for name, c := range map[string]struct {
		mutant
		want string // invariants, one of which must break
		from uint64 // the first seed, one that finds it soon
	}{
		"commit before grant":       {mutant{noCommit: true}, "CommitBeforeGrant", 13},
		"commit of what is freed":   {mutant{lazyFree: true}, "ReadAfterWrite CommitBeforeGrant CurrentGrant", 14},
		"fence before mount":        {mutant{mountFirst: true}, "OneMount", 1},
		"barrier":                   {mutant{noBarrier: true}, "CurrentGrant ExclusiveWrite RecallBeforeChange ReadAfterWrite Atomic", 5},
		"barrier before allocation": {mutant{allocEarly: true}, "CurrentGrant ReadAfterWrite NoLeak RecallBeforeChange Atomic", 47},
		"drain":                     {mutant{noDrain: true}, "RecallBeforeChange Atomic", 11},
		"fence on time-out":         {mutant{expelOnly: true}, "ExclusiveWrite RecallBeforeChange Atomic", 104},
		"abort":                     {mutant{noAbort: true}, "RecallBeforeChange ExclusiveWrite", 1253},
		"epoch check":               {mutant{noEpoch: true}, "CurrentGrant ExclusiveWrite RecallBeforeChange CommitBeforeGrant ReadAfterWrite", 42},
		"hello after the last I/O":  {mutant{earlyHello: true}, "RecallBeforeChange ExclusiveWrite", 4345},
		"lease":                     {mutant{noLease: true}, "ReadAfterWrite", 4079},
		"fence of reads":            {mutant{readsPass: true}, "ReadAfterWrite NoLeak RecallBeforeChange", 2386},
		"key":                       {mutant{noKey: true}, "Once", 3},
		"one try at a time":         {mutant{lateTry: true}, "ReadAfterWrite", 2045},
		"recall before compare":     {mutant{keepNoRecall: true}, "Atomic", 5},
		"take back for first write": {mutant{noTakeBack: true}, "CurrentGrant ReadAfterWrite", 1},
		"grant alone":               {mutant{grantBeside: true}, "CommitBeforeGrant CurrentGrant", 2},
		"commit before answer":      {mutant{answerEarly: true}, "ReadAfterWrite", 5},
		"grant takes nothing":       {mutant{grantTakes: true}, "CurrentGrant ExclusiveWrite RecallBeforeChange", 50},
		"end of each recall":        {mutant{endsOne: true}, "Progress", 32},
		"drain before acknowledge":  {mutant{earlyAck: true}, "Atomic RecallBeforeChange ExclusiveWrite", 5135},
		"recall from the file":      {mutant{fileGoesOn: true}, "ExclusiveWrite Atomic", 1},

		"results outlive a session": {mutant{onceMutant: onceMutant{helloForgets: true}}, "Once", 217},
		"results outlive an expel":  {mutant{onceMutant: onceMutant{expelForgets: true}}, "Once", 217},
		"no retry in a later term":  {mutant{onceMutant: onceMutant{retryNextTerm: true}}, "Once", 3},
		"unknown is not repeated":   {mutant{onceMutant: onceMutant{repeatsUnknown: true}}, "Once", 5},
		"no BUSY in doubt":          {mutant{onceMutant: onceMutant{busyInDoubt: true}}, "Once", 862},
		"serials after a reboot":    {mutant{onceMutant: onceMutant{serialsStay: true}}, "Progress", 83},
		"keys outlive their files":  {mutant{onceMutant: onceMutant{keyOnFile: true}}, "Once", 3},
		"keys outlive the term":     {mutant{onceMutant: onceMutant{keysOfTerm: true}}, "Once", 3},
		"dropped key is unknown":    {mutant{onceMutant: onceMutant{forgottenIsNew: true}}, "Once", 3},

		"clone before a write":  {mutant{cloneMutant: cloneMutant{writesUncloned: true}}, "CloneBeforeChange", 1},
		"clone before a change": {mutant{cloneMutant: cloneMutant{changesUncloned: true}}, "CloneBeforeChange", 1},
		"read-only while cloning": {mutant{cloneMutant: cloneMutant{grantsUncloned: true}},
			"CloneBeforeChange ExclusiveWrite", 1},
		"shared from the instant": {mutant{cloneMutant: cloneMutant{staysWritable: true}}, "CloneBeforeChange ExclusiveWrite", 1},
		"only read access stays": {mutant{cloneMutant: cloneMutant{keepsWritable: true}},
			"CloneBeforeChange ExclusiveWrite", 1},
		"reads stay granted": {mutant{cloneMutant: cloneMutant{forgetsReaders: true}},
			"CurrentGrant RecallBeforeChange", 1},
		"forgetting is no return": {mutant{cloneMutant: cloneMutant{forgetReturns: true}},
			"CurrentGrant RecallBeforeChange ExclusiveWrite", 1},

		"end what is parked":        {mutant{sessionMutant: sessionMutant{keepsParked: true}}, "EndsWithSession", 11},
		"end what is unsent":        {mutant{sessionMutant: sessionMutant{keepsUnsent: true}}, "EndsWithSession", 1},
		"reset the connection":      {mutant{sessionMutant: sessionMutant{noReset: true}}, "EndsWithSession", 3},
		"discard unsent bytes":      {mutant{sessionMutant: sessionMutant{noDiscard: true}}, "EndsWithSession", 1},
		"end calls of a connection": {mutant{sessionMutant: sessionMutant{keepsWaiting: true}}, "EndsWithSession", 3},
		"limit of a wait":           {mutant{sessionMutant: sessionMutant{noWaitLimit: true}}, "EndsWithSession", 7},
		"no redirect after the end": {mutant{sessionMutant: sessionMutant{redirectsLate: true}}, "EndsWithSession", 979},
	} {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			for seed := c.from; seed < c.from+20_000; seed++ {
				if err := simulate(seed, c.mutant, nil); err != nil && finds(err, c.want) {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Fatal("not found")
		})
	}
}
