package protocol

import (
	"context"
	"maps"
	"slices"
	"time"

	"lunar/datapath/layout"
)

// A submitted write cannot be withdrawn, and its host may give it up and write newer data through any node. These
// rules keep the newer data (appliance/docs/development/design.md, "Order of writes"):
//
//   - StallsAreReported: a write that is still in flight after StallAge, or that its sender has given up, is stalled.
//     A node reports its stalled direct writes. The coordinator adds the writes that it executes under a shared lock.
//   - StallsBlockWrites: no node begins a write or an unmap in a stalled range, whether it is direct or redirected.
//     Every other change is exclusive, and waits for the write through its lock or its recall.
//   - SilenceIsUnknown: a node that does not report may have a stalled write wherever it may write. After UnknownGrace
//     the other nodes block those images, until that node reports or is fenced.
//   - NoNoticeIsUnknown: a node that does not hear its coordinator, or has not heard any yet, knows nothing.
//   - GraceFromLastContact: its UnknownGrace counts from when it last heard the coordinator. Otherwise the times to
//     notice a silent node and a silent coordinator would add up, if the coordinator is lost just before it tells.
//     The same holds for a notice, which a brief outage of the link may have delayed: it counts from the contact before.
//   - TermsStartUnknown: a new coordinator knows nothing until each member has reported, acknowledged or been fenced.
//     Nodes keep the stalls that they know until then.

// StallAge is the age at which a write counts as stalled.
const StallAge = 500 * time.Millisecond

// UnknownGrace is how long writes continue while a stall may be unreported. Together with StallAge and the time to
// notice a silent peer, it is less than the 5 s in which a host gives up a path. It outlasts a usual takeover.
const UnknownGrace = 3 * time.Second

// maxStalledRanges bounds the stalled ranges of an image. More are widened until they merge.
const maxStalledRanges = 1024

// Stalls holds the ranges of stalled writes by image. It is immutable once shared.
type Stalls map[ImageID]layout.Ranges

// Add adds ranges of an image, in any order.
func (s Stalls) Add(id ImageID, ranges ...layout.Range) {
	set := layout.RangeSet{Limit: maxStalledRanges}
	set.Add(s[id]...)
	set.Add(ranges...)
	if all := set.Take(); len(all) > 0 {
		s[id] = all
	}
}

// AddAll adds the ranges of other.
func (s Stalls) AddAll(other Stalls) {
	for id, ranges := range other {
		s.Add(id, ranges...)
	}
}

// StallReport is a node's complete list of its stalled writes.
type StallReport struct {
	Epoch  uint64
	Number uint64 // grows with each report of the node's process
	Stalls Stalls
	Known  uint64 // the Version of the node's last notice; 0 asks for an answer at once
}

// StallNotice is what the coordinator knows of the stalled writes of all but the receiving node.
type StallNotice struct {
	Version    uint64
	Stalls     Stalls
	Unknown    []ImageID // a silent node may write these directly
	AllUnknown bool      // a node that may have layouts of an older term is silent
}

// StallExchanger is a Coordinator that passes stalled writes on.
type StallExchanger interface {
	// ExchangeStalls records a node's report, and returns a notice as soon as there is another than r.Known. The node
	// is silent unless it keeps a call waiting.
	// Until 0.10: a coordinator of release 0.8 fails with EOPNOTSUPP.
	ExchangeStalls(ctx context.Context, node NodeID, r StallReport) (StallNotice, error)
}

// RemoteExchanger is a StallExchanger on another node, whose loss takes time to notice.
type RemoteExchanger interface {
	// LastHeard returns when a message of that node last arrived.
	LastHeard() time.Time
	// HeardEarlier is LastHeard without the messages that have only just arrived, which may have been delayed together.
	HeardEarlier() time.Time
}

// StallTable is the coordinator's record of the stalled writes of a term.
type StallTable struct {
	version uint64
	own     Stalls
	awaited map[NodeID]bool // may have layouts of an older term
	nodes   map[NodeID]nodeStalls
}

// nodeStalls is a node's last report.
type nodeStalls struct {
	number   uint64
	stalls   Stalls
	silent   bool
	writable []ImageID // while it is silent
}

// NewStallTable returns the table of a new term, whose members may have layouts of older terms.
func NewStallTable(members []NodeID) *StallTable {
	t := &StallTable{version: 1, own: Stalls{}, awaited: map[NodeID]bool{}, nodes: map[NodeID]nodeStalls{}}
	for _, node := range members {
		t.awaited[node] = true
	}
	return t
}

// Version returns a number that grows whenever a notice may have changed. It is never 0.
func (t *StallTable) Version() uint64 { return t.version }

// Report records a report. It returns false if the node has sent a later one.
func (t *StallTable) Report(node NodeID, r StallReport) bool {
	last, known := t.nodes[node]
	if r.Number < last.number {
		return false
	}
	t.nodes[node] = nodeStalls{number: r.Number, stalls: r.Stalls}
	if !known || last.silent || !maps.EqualFunc(last.stalls, r.Stalls, slices.Equal) {
		t.version++
	}
	return true
}

// SetOwn replaces the stalled ranges of the coordinator's own writes to an image.
func (t *StallTable) SetOwn(id ImageID, ranges layout.Ranges) {
	delete(t.own, id)
	t.own.Add(id, ranges...)
	t.version++
}

// SetSilent records that a node has stopped reporting, and may write those images directly. Its last report stays.
func (t *StallTable) SetSilent(node NodeID, writable []ImageID) {
	if n, known := t.nodes[node]; known && (!n.silent || !slices.Equal(n.writable, writable)) {
		n.silent = true
		n.writable = writable
		t.nodes[node] = n
		t.version++
	}
}

// Awaits reports whether a node may have layouts of an older term.
func (t *StallTable) Awaits(node NodeID) bool { return t.awaited[node] }

// Acknowledge records that a node has no layout of an older term, and no write under one.
func (t *StallTable) Acknowledge(node NodeID) {
	delete(t.awaited, node)
	t.version++
}

// Forget records that none of a node's writes can reach the disk any more.
func (t *StallTable) Forget(node NodeID) {
	delete(t.nodes, node)
	t.Acknowledge(node)
}

// Notice returns the notice for a node.
func (t *StallTable) Notice(to NodeID) StallNotice {
	notice := StallNotice{Version: t.version, Stalls: maps.Clone(t.own)}
	for node, n := range t.nodes {
		if node != to {
			notice.Stalls.AddAll(n.stalls)
			notice.Unknown = append(notice.Unknown, n.writable...)
		}
	}
	for node := range t.awaited {
		if n, known := t.nodes[node]; !known || n.silent {
			notice.AllUnknown = true
		}
	}
	return notice
}

// WriteGate is a node's knowledge of the stalled writes of the coordinator and the other nodes. The zero value knows
// nothing, and blocks all writes.
type WriteGate struct {
	stalls   Stalls
	unknown  []ImageID
	informed bool      // every image but those in unknown
	graceEnd time.Time // of the present period in which something is unknown
}

// Notify applies a notice of a coordinator that was last heard at that time, not counting the notice.
// A node that has lost its coordinator applies one that has only AllUnknown.
func (g *WriteGate) Notify(n StallNotice, heard time.Time) {
	if g.informed && len(g.unknown) == 0 {
		g.graceEnd = heard.Add(UnknownGrace)
	}
	stalls := Stalls{}
	stalls.AddAll(n.Stalls)
	if n.AllUnknown {
		stalls.AddAll(g.stalls)
	}
	g.stalls = stalls
	g.unknown = n.Unknown
	g.informed = !n.AllUnknown
}

// Blocked returns where writes must wait at now, given the node's own stalls, or nil if nowhere. Unless until is
// zero, more is blocked from then on. The result shares own.
func (g *WriteGate) Blocked(own Stalls, now time.Time) (b *BlockedWrites, until time.Time) {
	b = &BlockedWrites{own: own, others: g.stalls}
	switch {
	case g.informed && len(g.unknown) == 0:
	case now.Before(g.graceEnd):
		until = g.graceEnd
	default:
		b.all = !g.informed
		b.others = Stalls{}
		maps.Copy(b.others, g.stalls)
		for _, id := range g.unknown {
			b.others[id] = layout.Ranges{Everywhere}
		}
	}
	if !b.all && len(b.own) == 0 && len(b.others) == 0 {
		return nil, until
	}
	return b, until
}

// BlockedWrites says where a node must not begin a write or an unmap. It is immutable.
type BlockedWrites struct {
	all         bool
	own, others Stalls
}

// Blocks reports whether a write to r of an image must wait. b may be nil. It does not allocate.
func (b *BlockedWrites) Blocks(id ImageID, r layout.Range) bool {
	return b != nil && (b.all || b.own.overlaps(id, r) || b.others.overlaps(id, r))
}

func (s Stalls) overlaps(id ImageID, r layout.Range) bool {
	ranges := s[id]
	i := ranges.IndexAfter(r.Off)
	return i < len(ranges) && ranges[i].Overlaps(r)
}
