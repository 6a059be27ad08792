package failover

import (
	"errors"
	"slices"
	"testing"

	"lunar/appliance/cluster/elections"
)

func TestChooseStep(t *testing.T) {
	past, present, next := &elections.Term{Epoch: 1}, &elections.Term{Epoch: 2}, &elections.Term{Epoch: 3}
	own := &mountedTerm{term: present}
	end := func(t *elections.Term) *handOverRequest { return &handOverRequest{term: t} }
	for _, c := range []struct {
		name   string
		facts  stepFacts
		want   stepKind
		waits  bool
		unused *elections.Term
	}{
		{name: "nothing to do", want: stepFollow},
		{name: "mounted", facts: stepFacts{own: own}, want: stepFollow},
		{name: "elected", facts: stepFacts{won: next}, want: stepTakeOver},
		{name: "elected and asked to leave", facts: stepFacts{won: next, req: end(next)},
			want: stepTakeOver, waits: true},
		{name: "elected, with a request for a past term", facts: stepFacts{won: next, req: end(past)},
			want: stepTakeOver},
		{name: "elected with a mount in the way", facts: stepFacts{own: own, won: next},
			want: stepFollow, unused: next},
		{name: "asked to leave", facts: stepFacts{own: own, req: end(present)}, want: stepHandOver},
		{name: "asked to leave a past term", facts: stepFacts{own: own, req: end(past)}, want: stepFollow},
		{name: "asked to leave without a mount", facts: stepFacts{req: end(present)}, want: stepFollow},
		{name: "a stopped term is not handed over", facts: stepFacts{own: own, stopped: true, req: end(present)},
			want: stepCloseStopped},
		{name: "a stopped term is not guarded again", facts: stepFacts{own: own, stopped: true, guardReplaced: true},
			want: stepCloseStopped},
		{name: "stopped and elected again", facts: stepFacts{own: own, stopped: true, won: next},
			want: stepCloseStopped, unused: next},
		{name: "new guard", facts: stepFacts{own: own, guardReplaced: true}, want: stepGuardAgain},
		{name: "new guard without a mount", facts: stepFacts{guardReplaced: true}, want: stepFollow},
		{name: "new guard and elected", facts: stepFacts{won: next, guardReplaced: true}, want: stepTakeOver},
		{name: "new guard and asked to leave", facts: stepFacts{own: own, guardReplaced: true, req: end(present)},
			want: stepHandOver},
	} {
		if got := chooseStep(c.facts); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
		if got := c.facts.requestWaits(); got != c.waits {
			t.Errorf("%s: the request waits: %v, want %v", c.name, got, c.waits)
		}
		if got := c.facts.unusedTerm(); got != c.unused {
			t.Errorf("%s: the unused term is %v, want %v", c.name, got, c.unused)
		}
	}
}

func TestChooseStages(t *testing.T) {
	unfenced := []takeoverStage{stageRecord, stageClaim, stagePromote, stageRepair}
	for _, c := range []struct {
		name     string
		previous *elections.MountOwner
		want     []takeoverStage
	}{
		{"handed over", nil, unfenced},
		{"last mounted here", &elections.MountOwner{Node: "n1"}, unfenced},
		{"last mounted elsewhere", &elections.MountOwner{Node: "n2"}, append([]takeoverStage{stageFence}, unfenced...)},
	} {
		if got := chooseStages(&elections.Term{Previous: c.previous}, "n1"); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestChooseEnd(t *testing.T) {
	term, cause := new(elections.Term), errors.New("the mount failed")
	for mountedBy, want := range map[uint64]unrecordedEnd{0: {term: term}, 7: {term: term, cause: cause}} {
		if got := chooseEnd(term, mountedBy, cause); *got != want {
			t.Errorf("mounted by incarnation %d: %+v, want %+v", mountedBy, *got, want)
		}
	}
}

func TestChooseFollow(t *testing.T) {
	for _, c := range []struct {
		state       elections.TermState // "": vacant
		self, other followKind          // by whose term it is
	}{
		{"", followNobody, followNobody},
		{elections.StateElected, followLater, followLater},
		{elections.StateFenced, followLater, followLater},
		{elections.StateMounted, followLater, followOther},
		{elections.StateOpen, followLater, followOther},
		{elections.StateClosing, followNobody, followNobody},
	} {
		for node, want := range map[string]followKind{"n1": c.self, "n2": c.other} {
			f := followFacts{self: "n1"}
			if c.state != "" {
				f.seen = &elections.Coordinator{Node: node, State: c.state}
			}
			if got := chooseFollow(f); got != want {
				t.Errorf("%s is %q: %q, want %q", node, c.state, got, want)
			}
			f.mounted = true
			if got := chooseFollow(f); got != followOwn {
				t.Errorf("%s is %q, and the volume is mounted here: %q", node, c.state, got)
			}
		}
	}
}

// A request that arrives with the election outlasts the takeover's step, and causes another step.
func TestEarlyRequestWaits(t *testing.T) {
	pt, term := idleParticipant("n1"), new(elections.Term)
	pt.elected(term)
	pt.requestHandOver(term, "n2", "moved")
	<-pt.wake
	if f := pt.beginStep(); f.won != term || len(pt.wake) != 1 {
		t.Fatalf("the first step finds %+v, and leaves %d wake-ups", f, len(pt.wake))
	}
	if f := pt.beginStep(); f.won != nil || f.req == nil || pt.handOverDue != nil {
		t.Errorf("the second step finds %+v, and leaves the request %+v", f, pt.handOverDue)
	}
}
