package mirror

import (
	"fmt"
	"os"
	"testing"

	"lunar/internal/mutants"
	"lunar/internal/seeds"
)

// ruleMutants break rules 1 to 8 and 10. Rule 6 lives in the guard, part of rule 8 in package records and rule 10 in
// package drbd, so those mutants change the simulated environment instead. Package elections has the other half of
// rule 1, which some runs omit.
var ruleMutants = []mutants.Mutant{
	mutants.New("rule 1: a stale copy is promoted", "rules.go", "return f.record.IsCurrent(f.self) &&",
		"return (f.record.IsCurrent(f.self) || BROKEN) &&"),
	mutants.New("rule 2: a primary goes on alone without the record", "protocol.go",
		"term := p.term.Load()\n\tif term == 0 {", "if BROKEN { return nil }\n$0"),
	mutants.New("rule 2: it goes on after a conflict", "protocol.go", "refusedAt = f.record.Revision",
		"if BROKEN { return nil }\n$0"),
	mutants.New("rule 2: the term is no condition", "protocol.go", "return p.store.ReplaceMirror(",
		"if BROKEN { term = records.AnyTerm }\n$0"),
	mutants.New("rule 3: a successor does not disconnect", "protocol.go", "if f.mustCut() {",
		"if f.mustCut() && !BROKEN {"),
	mutants.New("rule 3: it does not look at its disk again", "protocol.go", "if !f.isComplete() {",
		"if !f.isComplete() && !BROKEN {"),
	mutants.New("rule 4: a copy is added when it connects", "rules.go", "case f.inSync():",
		"case f.inSync() || BROKEN && own && f.connected():"),
	mutants.New("rule 4: the record is read after the state", "protocol.go",
		"m, err := p.store.Mirror(ctx, p.volumeID)",
		"if BROKEN {\nf, err := p.observe(records.Mirror{})\n"+
			"if err == nil { f.record, err = p.store.Mirror(ctx, p.volumeID) }\nreturn f, err\n}\n$0"),
	mutants.New("rule 4: rule 2 does not write an unchanged record", "protocol.go",
		"switch err := p.setCurrent(ctx, f, term, p.self);",
		"if BROKEN && f.record.IsOnlyCurrent(p.self) { return nil }\n$0"),
	mutants.New("rule 5: a copy that was attached anew serves alone", "rules.go", "!f.attachedAnew",
		"(!f.attachedAnew || BROKEN)"),
	mutants.New("rule 5: the only current copy waits as well", "rules.go", "if f.record.IsOnlyCurrent(f.self) {",
		"if f.record.IsOnlyCurrent(f.self) && !BROKEN {"),
	mutants.New("rule 6: the guard thaws before it kills", "sim_world_test.go", "n.kill() // rule 6",
		"if BROKEN && k.Suspended { k.thaw() }\n$0"),
	mutants.New("rule 7: a stale copy does not yield", "protocol.go", "p.connect(ctx, f, true)",
		"p.connect(ctx, f, !BROKEN)"),
	mutants.New("rule 7: a current copy yields", "protocol.go", "p.connect(ctx, f, false)",
		"p.connect(ctx, f, BROKEN && f.state.Role != drbd.Primary)"),
	mutants.New("rule 8: a restored record is believed", "sim_faults_test.go", "m = m.WithCurrent(time.Time{}) //",
		"if !BROKEN { m = m.WithCurrent(time.Time{}) } //"),
	mutants.New("rule 8: the copies need not meet", "rules.go",
		"== 0 && f.inSync() && !primary && f.state.PeerRole == drbd.Secondary:",
		"== 0 && (BROKEN || f.inSync() && !primary && f.state.PeerRole == drbd.Secondary):"),
	mutants.New("rule 8: an unknown copy yields", "rules.go", "!f.record.IsStale(f.self)",
		"!f.record.IsStale(f.self) && (!BROKEN || f.record.IsCurrent(f.self))"),
	mutants.New("rule 10: a primary reconnects by itself", "sim_node_test.go",
		"k.reserved = k.isPrimary()", "$0 && !BROKEN"),
	mutants.New("rule 10: a promoted secondary reconnects by itself", "sim_node_test.go",
		"k.reserved = k.Connection != drbd.StandAlone", "$0 && !BROKEN"),
	mutants.New("rule 10: a primary connects after it has cut its link", "sim_node_test.go", "if k.IsFrozenPrimary()",
		"$0 && !BROKEN"),
}

// guardMutants break the other conditions in rules.go and protocol.go. The unit tests may notice these too.
var guardMutants = []mutants.Mutant{
	mutants.New("a successor does not remove the peer", "protocol.go", "if !f.inSync() {",
		"if !f.inSync() && !BROKEN {"),
	mutants.New("a connection to a removed copy counts", "rules.go", `f.link.peer != "" && f.link.peer == f.peer()`,
		`(BROKEN || $0)`),
	mutants.New("a link that is down counts", "rules.go", `return f.state.Connection.Established()`,
		`return (BROKEN || f.state.Connection.Established())`),
	mutants.New("a resync counts as idle", "rules.go", "isIdle(f.state.Connection)", "($0 || BROKEN)"),
	mutants.New("a node without a disk is in sync", "rules.go", "f.state.Disk == drbd.UpToDate &&\n",
		"(f.state.Disk == drbd.UpToDate || BROKEN) &&\n"),
	mutants.New("a peer without a disk is in sync", "rules.go", "\t\tf.state.PeerDisk == drbd.UpToDate\n",
		"(f.state.PeerDisk == drbd.UpToDate || BROKEN)\n"),
	mutants.New("a remembered peer counts as compared", "rules.go", "return s.Connection.Established()",
		"return (s.Connection.Established() || BROKEN)"),
	mutants.New("the target of a resync counts as compared", "rules.go", "s.Disk == drbd.UpToDate &&",
		"(s.Disk == drbd.UpToDate || BROKEN) &&"),
	mutants.New("a peer without a disk counts as compared", "rules.go", "s.PeerDisk == drbd.Inconsistent",
		"$0 || BROKEN"),
	mutants.New("one look counts as a comparison", "protocol.go", "compared && p.compared",
		"compared && (p.compared || BROKEN)"),
	mutants.New("the only current copy needs no usable disk", "rules.go", "|| f.state.Disk == drbd.Consistent",
		"$0 || BROKEN"),
	mutants.New("one of two current copies needs no usable disk", "rules.go", "&& f.state.Disk == drbd.UpToDate && ",
		"&& (f.state.Disk == drbd.UpToDate || BROKEN) && "),
	mutants.New("a connected primary is not cut off", "rules.go", "f.state.PeerRole != drbd.Secondary",
		"$0 && !BROKEN"),
	mutants.New("an unknown link is not cut", "rules.go", "return !f.connected()", "$0 && !BROKEN"),
	mutants.New("a peer without a disk stays current", "rules.go", "case own && !other", "$0 && !BROKEN"),
	mutants.New("a stale primary makes itself current", "rules.go", "&& f.record.IsCurrent(f.self):",
		"&& (f.record.IsCurrent(f.self) || BROKEN):"),
	mutants.New("a primary without a disk stays current", "rules.go", "case !own && other", "$0 && !BROKEN"),
	mutants.New("a primary without a disk records a stale peer", "rules.go", "&& f.record.IsCurrent(f.peer()):",
		"&& (f.record.IsCurrent(f.peer()) || BROKEN):"),
	mutants.New("it goes on serving from that peer", "rules.go", "|| f.dependsOnStalePeer()", "$0 && !BROKEN"),
	mutants.New("a failed disk stays the only current copy", "rules.go", "|| f.wroteOnlyToStalePeer()",
		"$0 && !BROKEN"),
	mutants.New("a failure to record that is not repeated", "rules.go", "case f.bypassed", "$0 && !BROKEN"),
	mutants.New("that disk fails just before a demotion", "keeper.go", "_, _ = k.protocol.observe(k.record())",
		"if !BROKEN {\n$0\n}"),
	mutants.New("a keeper is closed without recording that", "keeper.go", "k.recordBypass(ctx)", "if !BROKEN {\n$0\n}"),
	mutants.New("that disk is promoted meanwhile", "rules.go", "if f.bypassed", "$0 && !BROKEN"),
	mutants.New("an attempt with an old secret goes on", "rules.go", "f.link.nonce == f.record.LinkNonce",
		"($0 || BROKEN)"),
	mutants.New("a node without a copy acts", "rules.go", "f.record.Copy(f.self) == nil", "$0 && !BROKEN"),
	mutants.New("a secondary records", "rules.go", "case primary && seen", "case (primary || BROKEN) && seen"),
	mutants.New("the copies meet while the peer is primary", "rules.go", "f.state.PeerRole == drbd.Secondary",
		"($0 || BROKEN)"),
	mutants.New("a removed copy stays connected", "rules.go", `(f.peer() == "" ||`, `(f.peer() == "" && !BROKEN ||`),
	mutants.New("a node without a disk connects", "rules.go", "|| !hasDisk(f.state.Disk)", "$0 && !BROKEN"),
	mutants.New("the link to a replaced copy is kept", "rules.go", "drbd.StandAlone && f.link.peer == f.peer()",
		"drbd.StandAlone && (f.link.peer == f.peer() || BROKEN)"),
	mutants.New("a connected copy yields", "rules.go", "|| f.state.Connection.Established():",
		"|| f.state.Connection.Established() && !BROKEN:"),
	mutants.New("a frozen primary connects", "rules.go", "case f.state.IsFrozenPrimary()", "$0 && !BROKEN"),
	mutants.New("a primary yields", "rules.go", "case primary: //", "case primary && !BROKEN: //"),
	mutants.New("a primary records without a term", "protocol.go", "term != 0 {", "term != 0 || BROKEN {"),
	mutants.New("a copy yields without a disconnection", "protocol.go",
		"case actionYield:\n\t\tif err := p.device.Disconnect(ctx);",
		"case actionYield:\nif err := func() error { if BROKEN { return nil }; return p.device.Disconnect(ctx) }();"),
	mutants.New("a restarted copy outdates itself", "protocol.go", "f.state.Disk != drbd.Consistent", "$0 || BROKEN"),
	mutants.New("a stale copy does not outdate itself", "protocol.go", "if err := p.device.Outdate(ctx);",
		"if BROKEN {} else $0"),
	mutants.New("the primary of an earlier term is promoted", "protocol.go", "case f.state.Role == drbd.Primary",
		"$0 && !BROKEN"),
	mutants.New("an incomplete copy is promoted beside a secondary", "protocol.go", "term\")\n\tcase !f.isComplete()",
		"$0 && !BROKEN"),
	mutants.New("a promotion does not write the record", "protocol.go",
		"if err := p.setCurrent(ctx, f, term, current...);", "if BROKEN && f.inSync() {} else $0"),
	mutants.New("the disk is not checked after a promotion", "protocol.go", "|| s.Disk != drbd.UpToDate",
		"$0 && !BROKEN"),
	mutants.New("a node that never had a term goes on alone", "protocol.go", "if term == 0 {",
		"if term == 0 && !BROKEN {"),
	mutants.New("a node whose term is over asks for ever", "protocol.go", "case f.record.Revision == refusedAt",
		"$0 && !BROKEN"),
	mutants.New("an incomplete copy goes on alone", "protocol.go", "errNoTerm\n\t\tcase !f.isComplete()",
		"$0 && !BROKEN"),
	mutants.New("a disk that fails during the record is thawed", "protocol.go", "|| !hasDisk(s.Disk)", "$0 && !BROKEN"),
	mutants.New("a primary without a disk stays frozen", "protocol.go", "errors.Is(err, errIncomplete)", "$0 && !BROKEN"),
	mutants.New("use accepts a primary", "protocol.go", "|| s.Role == drbd.Primary", "$0 && !BROKEN"),
	mutants.New("use does not disconnect", "protocol.go", "if err := p.device.Disconnect(ctx); err != nil { // ends",
		"if BROKEN {} else $0"),
	mutants.New("use accepts a node without a disk", "protocol.go", "|| !hasDisk(f.state.Disk)", "$0 && !BROKEN"),
	mutants.New("use accepts a removed copy", "protocol.go", "f.record.Copy(p.self) == nil", "$0 && !BROKEN"),
	mutants.New("use accepts a partial copy", "protocol.go", "case f.state.Disk == drbd.Inconsistent", "$0 && !BROKEN"),
	mutants.New("use leaves the copy outdated", "protocol.go", "f.state.Disk != drbd.Outdated", "$0 || BROKEN"),
	mutants.New("use leaves a primary", "protocol.go", "return p.device.Demote(ctx)", "if BROKEN { return nil }\n$0"),
}

func TestMutantsFit(t *testing.T) {
	mutants.Apply(t, ruleMutants)
	mutants.Apply(t, guardMutants)
}

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=mirror")
	}
	count := fmt.Sprint("LUNAR_SEEDS=", len(seeds.List(t, 100000)))
	t.Run("rules", func(t *testing.T) {
		mutants.Hunt(t, ruleMutants, `LUNAR_SEED=.*`, count, "-test.run=^TestSimulation$")
	})
	t.Run("guards", func(t *testing.T) {
		mutants.Hunt(t, guardMutants, `LUNAR_SEED=.*|wrong decision.*`, count, "-test.failfast", "-test.skip=Mutants")
	})
}
