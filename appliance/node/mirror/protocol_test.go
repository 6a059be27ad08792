package mirror

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/datapath/drbd"
)

// scriptedNode is a device and a database that keep their state, and list the changes that were requested.
type scriptedNode struct {
	*copyFacts
	calls        []string
	termIsOver   bool
	readError    error
	afterPromote factsEdit // may be nil
	afterRecord  factsEdit // may be nil
}

func (n *scriptedNode) note(call string) error {
	n.calls = append(n.calls, call)
	return nil
}

func (n *scriptedNode) State() (drbd.State, error)         { return n.state, nil }
func (n *scriptedNode) Disconnect(context.Context) error   { return n.note("disconnect") }
func (n *scriptedNode) Outdate(context.Context) error      { return n.note("outdate") }
func (n *scriptedNode) ForcePromote(context.Context) error { return n.note("force") }
func (n *scriptedNode) Demote(context.Context) error       { return n.note("demote") }
func (n *scriptedNode) OpenFront() error                   { return n.note("open") }

func (n *scriptedNode) ConnectTo(context.Context, *records.Mirror, string, bool) error {
	return n.note("connect")
}

func (n *scriptedNode) Promote(context.Context) error {
	if n.afterPromote != nil {
		n.afterPromote(n.copyFacts)
	}
	return n.note("promote")
}

func (n *scriptedNode) Mirror(context.Context, string) (records.Mirror, error) {
	n.record.Revision = 1
	return n.record, n.readError
}

func (n *scriptedNode) ReplaceMirror(_ context.Context, _ string, m records.Mirror, _ int64) error {
	_ = n.note("record:" + strings.Join(m.Current, "+"))
	if n.afterRecord != nil {
		n.afterRecord(n.copyFacts)
	}
	if n.termIsOver && len(n.calls) < 3 { // a third attempt ends the test
		return store.ErrConflict
	}
	return nil
}

// TestProtocol has the orders and refusals that a second safeguard hides from the simulation.
func TestProtocol(t *testing.T) {
	ctx := t.Context()
	promote := func(p *protocol) error { return p.promote(ctx, 1) }
	use := func(p *protocol) error { return p.use(ctx) }
	fence := func(term int64) func(*protocol) error {
		return func(p *protocol) error {
			p.term.Store(term)
			return p.fencePeer(ctx)
		}
	}
	step := func(p *protocol) error {
		m, _ := p.store.Mirror(ctx, "")
		_, err := p.step(ctx, m)
		return err
	}
	alone := connection(drbd.StandAlone)
	with := func(changes ...factsEdit) scriptedNode { return scriptedNode{copyFacts: factsWith(changes...)} }
	for name, c := range map[string]struct {
		node scriptedNode
		do   func(*protocol) error
		want string
	}{
		"move":            {with(), promote, "record:n1+n2 promote open"},
		"takeover":        {with(alone), promote, "disconnect record:n1 promote open"},
		"earlier primary": {with(asPrimary), promote, "refused"},
		"disk fails in the promotion": {
			scriptedNode{copyFacts: factsWith(), afterPromote: ownDisk(drbd.Diskless)}, promote,
			"record:n1+n2 promote refused",
		},
		"alone without a term": {with(asPrimary, alone), fence(0), "refused"},
		"alone after the term": {
			scriptedNode{copyFacts: factsWith(alone), termIsOver: true}, fence(1), "record:n1 refused",
		},
		"disk fails before the thaw": {
			scriptedNode{copyFacts: factsWith(asPrimary, alone), afterRecord: ownDisk(drbd.Diskless)}, fence(1),
			"record:n1 refused",
		},
		"record without a term": {with(asPrimary, current("n1")), step, ""},
		"only current disk fails": {
			with(asPrimary, current("n1"), ownDisk(drbd.Diskless)), step, "disconnect record:",
		},
		"yield":                 {with(current("n2"), alone), step, "disconnect outdate connect"},
		"yield after a restart": {with(current("n2"), alone, ownDisk(drbd.Consistent)), step, "disconnect connect"},
		"use":                   {with(alone, ownDisk(drbd.Outdated)), use, "disconnect record:n1 force demote"},
		"use a primary":         {with(asPrimary), use, "refused"},
		"use a removed copy":    {with(withoutCopy), use, "disconnect refused"},
		"use a failed disk":     {with(ownDisk(drbd.Diskless)), use, "disconnect refused"},
		"use a partial copy":    {with(ownDisk(drbd.Inconsistent)), use, "disconnect refused"},
	} {
		p := &protocol{self: c.node.self, device: &c.node, store: &c.node}
		p.link.Store(&c.node.link)
		if c.do(p) != nil {
			_ = c.node.note("refused")
		}
		if !slices.Equal(c.node.calls, strings.Fields(c.want)) {
			t.Errorf("wrong decision: %s: %q, want %q", name, c.node.calls, c.want)
		}
	}
}

func TestComparisonTakesTwoSteps(t *testing.T) {
	var p protocol
	p.attachedAnew.Store(true)
	for i, f := range []*copyFacts{factsWith(), factsWith(connection(drbd.WFConnection)), factsWith(), factsWith()} {
		if p.noteComparison(f); p.attachedAnew.Load() != (i < 3) {
			t.Errorf("wrong decision: after step %d, attachedAnew is %v", i, p.attachedAnew.Load())
		}
	}
}

func TestFailedDiskStaysUnusedUntilRecorded(t *testing.T) {
	n := &scriptedNode{copyFacts: factsWith(asPrimary, current("n1"), ownDisk(drbd.Diskless)), termIsOver: true}
	p := &protocol{self: n.self, device: n, store: n}
	p.link.Store(&n.link)
	for _, n.readError = range []error{store.ErrUnavailable, nil} { // then the write has a conflict
		if _, err := p.step(t.Context(), n.record); err == nil {
			t.Fatal("wrong decision: the step has reported no failure")
		}
		n.state.Connection = drbd.WFConnection
	}
	n.state = factsWith(connection(drbd.StandAlone), peerDisk(drbd.UnknownDisk)).state // the disk has returned
	if p.promote(t.Context(), 2) == nil {
		t.Error("wrong decision: the disk was promoted")
	}
	_, err := p.step(t.Context(), n.record)
	if want := strings.Fields("disconnect record: disconnect record:"); err != nil || !slices.Equal(n.calls, want) {
		t.Errorf("wrong decision: %q, %v; want %q", n.calls, err, want)
	}
}

// keeperOfBypassedDisk returns a keeper whose only current disk has failed since the last step.
func keeperOfBypassedDisk() (*Keeper, *scriptedNode) {
	n := &scriptedNode{copyFacts: factsWith(asPrimary, current("n1"), ownDisk(drbd.Diskless))}
	k := &Keeper{host: NewHost(HostDeps{Membership: &lease.Manager{}}), turn: make(chan struct{}, 1), stop: func() {}}
	k.protocol = protocol{self: n.self, device: n, store: n}
	k.protocol.link.Store(&n.link)
	k.latest.Store(&n.record)
	return k, n
}

func TestDemotionNoticesBypassedDisk(t *testing.T) {
	k, n := keeperOfBypassedDisk()
	k.hooks.WhileIdle = func(_ context.Context, do func() error) error { return do() }
	if err := k.Demote(t.Context()); err != nil {
		t.Fatal(err)
	}
	n.state = factsWith(connection(drbd.StandAlone), peerDisk(drbd.UnknownDisk)).state // the disk has returned
	if k.protocol.promote(t.Context(), 2) == nil {
		t.Error("wrong decision: the disk was promoted")
	}
}

func TestCloseRecordsBypassedDisk(t *testing.T) {
	k, n := keeperOfBypassedDisk()
	k.hooks.Mounted = func() bool { return true } // so Close leaves the devices alone
	if err := k.Close(t.Context()); err == nil || !slices.Equal(n.calls, strings.Fields("disconnect record:")) {
		t.Errorf("wrong decision: %q, %v", n.calls, err)
	}
}

// After the end of the term, each step of a frozen primary fails to write the record. The keeper must still ask whether
// it may thaw, because only that refusal ends the session.
func TestFailedStepEndsLongFreeze(t *testing.T) {
	k, n := keeperOfBypassedDisk()
	*n.copyFacts = *factsWith(asPrimary, frozen, connection(drbd.StandAlone), peerDisk(drbd.UnknownDisk))
	n.termIsOver = true
	k.protocol.term.Store(1)
	k.resource.Minor = 1 << 19 // the kernel has no such resource
	k.tasks.sizeChecked = time.Now()
	k.frozenSince = time.Now().Add(-longFreeze)
	var log strings.Builder
	k.log = slog.New(slog.NewTextHandler(&log, nil))
	k.hooks = Hooks{Mounted: func() bool { return true }, Changed: func() {}, Name: func() string { return "Volume1" }}
	k.step(t.Context())
	if want := "I/O stays frozen: " + errNoTerm.Error(); !strings.Contains(log.String(), want) {
		t.Errorf("wrong decision: %q; the log lacks %q:\n%s", n.calls, want, &log)
	}
}
