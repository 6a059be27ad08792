package mirror

import (
	"context"
	"slices"

	"lunar/datapath/gate"
	"lunar/datapath/gate/machine"
	"lunar/datapath/layout"
	"lunar/datapath/md"
)

// copyState is what a copy's gate and md know about its sectors.
type copyState struct {
	gate.Status
	inSync    bool
	badBlocks layout.Ranges // md's log; the copy holds garbage there
}

// copyStates describes the copies that have a leg.
type copyStates struct {
	size int64 // of the array
	all  []copyState
}

// errorCounts has a number of read errors for each gate.
type errorCounts map[string]int

func (d *verifyDeps) observe(ctx context.Context) (copyStates, error) {
	gates, err := d.gates(ctx)
	if err != nil {
		return copyStates{}, err
	}
	array, err := d.array.Status()
	if err != nil {
		return copyStates{}, err
	}
	copies := copyStates{size: array.Size}
	for _, g := range gates {
		c := copyState{Status: g}
		if i := slices.IndexFunc(array.Members, func(m md.Member) bool { return m.Path == g.Leg }); i >= 0 {
			c.inSync = array.Members[i].State == md.InSync && g.State != machine.Failed
			c.badBlocks = rangesOf(array.Members[i].BadBlocks)
		}
		copies.all = append(copies.all, c)
	}
	return copies, nil
}

// inSync returns the copies from which md reads.
func (s copyStates) inSync() []copyState {
	return slices.DeleteFunc(slices.Clone(s.all), func(c copyState) bool { return !c.inSync })
}

// unreadable returns the data that is known to be unreadable on every copy from which md reads.
func (s copyStates) unreadable() layout.Ranges {
	sources := s.inSync()
	if len(sources) == 0 {
		return nil
	}
	lost := layout.Span(0, s.size)
	for i := range sources {
		lost = lost.Intersect(sources[i].badBlocks.Union(rangesOf(sources[i].Unreadable)))
	}
	return lost
}

func (s copyStates) errorCounts() errorCounts {
	counts := errorCounts{}
	for i := range s.all {
		counts[s.all[i].Copy] = s.all[i].MediumErrors
	}
	return counts
}

// errorsSince returns the number of read errors after an earlier count. A new gate counts from zero.
func (c *copyState) errorsSince(earlier errorCounts) int {
	if c.MediumErrors < earlier[c.Copy] {
		return c.MediumErrors
	}
	return c.MediumErrors - earlier[c.Copy]
}

// failedReads returns the data whose reads have failed on some copy since an earlier count, as far as the gates
// remember them.
func (s copyStates) failedReads(earlier errorCounts) (failed layout.Ranges) {
	for i := range s.all {
		reads := s.all[i].FailedReads
		failed = failed.Union(rangesOf(reads[max(len(reads)-s.all[i].errorsSince(earlier), 0):]))
	}
	return failed.Intersect(layout.Span(0, s.size))
}
