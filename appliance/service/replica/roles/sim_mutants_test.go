package roles

import (
	"fmt"
	"os"
	"testing"

	"lunar/internal/mutants"
	"lunar/internal/seeds"
)

var breaks = mutants.New

// safetyMutants lose or falsify data, or leave a replica stuck. The simulation must find each.
var safetyMutants = []mutants.Mutant{
	// What may expire.
	breaks("only a covered point expires", "expiry.go", "|| !r.covered(p) {", "|| !BROKEN && !r.covered(p) {"),
	breaks("a broken point covers none", "lineage.go", "return !p.Broken && matches(p)",
		"return (!p.Broken || BROKEN) && matches(p)"),
	breaks("a later term covers only up to its fork", "lineage.go", "return reaches(m, p) })",
		"return reaches(m, p) || BROKEN && sameTerm(m, p) })"),
	breaks("terms of one number differ", "lineage.go", "a.Term == b.Term", "($0 || BROKEN)"),
	breaks("a point does not cover itself", "lineage.go", "q.Serial > p.Serial", "($0 || BROKEN)"),
	breaks("a point that is promoted stays", "expiry.go", "p.Stored == r.Promotion.From", "$0 && !BROKEN"),
	breaks("what was released stays for a week", "expiry.go", "now.Sub(p.Taken) < keepFinal", "$0 && !BROKEN"),
	breaks("a last copy needs force", "commands.go", "case !force &&", "$0 !BROKEN &&"),
	breaks("writes that never left are not claimed", "lineage.go", "|| !private &&", "|| (!private || BROKEN) &&"),
	breaks("diverged points are not claimed", "lineage.go", "&& r.current(p) {", "&& (BROKEN || r.current(p)) {"),
	breaks("nobody adds to this site's term", "answers.go", "|| r.leads():", "|| r.leads() && !BROKEN:"),

	// Roles.
	breaks("a later term makes a primary stale", "lineage.go", "case r.supersededBy(",
		"case !BROKEN && r.supersededBy("),
	breaks("so does an equal one", "access.go", "far.Head.Number >= r.Head.Number",
		"$0 && !(BROKEN && far.Head.Number == r.Head.Number)"),
	breaks("a new term is later than the other site's", "lineage.go", "past = append(slices.Clone(past), from)",
		"$0; if BROKEN { r.PeerNumber = 0 }"),
	breaks("only a standby follows", "lineage.go", "case r.Role == standby && g.Head",
		"case (r.Role == standby || BROKEN) && g.Head"),
	breaks("a change of role ends what was begun", "lineage.go", "r.abandon()", "if !BROKEN { $0 }"),
	breaks("a site without images takes no point", "step.go", "if !r.hasImages() {", "if !BROKEN && !r.hasImages() {"),
	breaks("a promotion that was ended stays so", "step.go", "if r.Promotion == promotion", "$0 || BROKEN"),
	breaks("the other site cannot force a release", "answers.go",
		"beginRelease(ctx, false,", "beginRelease(ctx, BROKEN,"),
	breaks("a release needs its plan", "commands.go", "if r.Making.Stored != final.Stored", "$0 && !BROKEN"),
	breaks("a planned failover waits for the last writes", "failover.go",
		"if err == nil && !req.Unplanned {\n\t\tif p,", "if BROKEN { req.Unplanned = true }; $0"),

	// Receiving.
	breaks("only a standby receives", "answers.go", "case r.Role != standby", "$0 && !BROKEN"),
	breaks("a standby never goes back", "answers.go", "case !reaches(p, r.Head)", "$0 && !BROKEN"),
	breaks("a point that was given up stays so", "survey.go", "case r.Making.Stored == p.Stored:",
		"case r.Making.Stored == p.Stored || BROKEN && r.stored(p.Stored) == nil:"),
	breaks("both sites use one base", "send.go", "base := r.lastWhole(hasName(w.Base))",
		"$0; if BROKEN && base != nil { base = &r.Points[0] }"),
	breaks("a point is as old as the sender says", "answers.go", "p.Taken, p.Arrived,", "if BROKEN { c.Age = 0 }; $0"),
	breaks("an age counts from the offer", "answers.go", "p := r.Making", "$0; if BROKEN { p.Taken = e.Clock.Now() }"),
	breaks("only what has arrived is reported", "lineage.go", "if !p.AtPeer", "$0 && !BROKEN"),
	breaks("a run waits for a new point", "commands.go", "p.Serial >= asked.Wanted", "($0 || BROKEN)"),

	// The record and the volume.
	breaks("a record is saved only unchanged", "engine.go", "if err = e.Store.Save(",
		"if BROKEN { old, _ = e.Store.Load(ctx) }; $0"),
	breaks("a name is never used again", "survey.go", "r.Making = p\n", "if BROKEN { p.Stored = p.Name() }; $0"),
	breaks("an unknown point is no garbage", "survey.go", "if found[name] == Partial", "$0 || BROKEN"),
	breaks("a restored record catches up", "survey.go", "r.catchUp(p)\n", "if !BROKEN { $0 }\n"),
	breaks("a final point makes a standby", "survey.go", "case p.Final &&", "$0 !BROKEN &&"),
	breaks("a begun release is found", "survey.go", "r.Role, r.Making = releasing, p", "if !BROKEN { $0 }"),
	breaks("another volume is noticed", "survey.go", "found[p.Stored] < Broken", "$0 && !BROKEN"),
	breaks("damage is noticed", "survey.go", "found[r.Points[i].Stored] != Whole", "$0 && !BROKEN"),
}

// recoveryMutants lose a pinned point, leave corruption or fail a rebuilt site. TestRecoverySimulation must find each.
var recoveryMutants = []mutants.Mutant{
	breaks("a pinned point stays", "expiry.go", "r.pinned(p) ||", "r.pinned(p) && !BROKEN ||"),
	breaks("deleting it needs force", "commands.go", "r.pinned(p) && !force", "$0 && !BROKEN"),
	breaks("a full volume spares it", "reclaim.go", "!r.needed(p, now)", "($0 || BROKEN)"),
	breaks("a repair pins the compared point", "compare.go", "return r.pin(", "if BROKEN { return nil }; $0"),
	breaks("a difference is repaired", "compare.go", "verdicts[i] == extentDiffers &&", "$0 !BROKEN &&"),
	breaks("a verification covers all images", "verify.go", "case len(extents) > 0", "$0 && !BROKEN"),
	breaks("old copies do not displace the primary", "engine.go", "func NewStale(c Clock) State {",
		"$0 if BROKEN { return State{Role: stale, Head: Mark{Number: 2, Term: c.Random()}} };"),
	breaks("a rebuilt site follows a primary that has failed over", "lineage.go", "g.Head.Number > r.Head.Number:",
		"g.Head.Number > r.Head.Number && !(BROKEN && r.Head.Number == 0 && g.Head.Number > 1):"),
}

// accessMutants let a host write to both sites, or keep a primary from serving. Its simulation must find each.
var accessMutants = []mutants.Mutant{
	breaks("a stale site serves no new session", "access.go", "return r.hasImages() &&", "$0 !BROKEN &&"),
	breaks("a node that starts has no old one", "access.go", "c.overtaken(r) && c.served",
		"c.overtaken(r) && (c.served || BROKEN)"),
	breaks("one that runs keeps them", "access.go", "c.served = slices", "c.served = !BROKEN && slices"),
	breaks("a node that starts asks first", "access.go", "admitted: !starting", "$0 || BROKEN"),
	breaks("a takeover lasts until the release", "access.go", "case far.Role == standby:",
		"case far.Role == standby || BROKEN:"),
	breaks("its PREF bit needs contact", "access.go", "!r.Takeover.Heard || c.InContact(now)", "$0 || BROKEN"),
	breaks("a strict primary waits", "access.go", "!asker.Strict", "($0 || BROKEN)"),
	breaks("another primary does not", "access.go", "c.admitted || c.timedOut", "$0 && !BROKEN"),
	breaks("a primary without contact steps back", "access.go", "< contactLease }", "< contactLease || BROKEN }"),
	breaks("a takeover waits for that", "access.go", "< takeoverWait:", "< takeoverWait && !BROKEN:"),
	breaks("so does its promotion", "access.go", "case r.Role == promoting && r.Promotion.Unplanned", "$0 && !BROKEN"),
	breaks("a takeover is preferred", "access.go", `case r.tookOver() && r.Displaced == ""`, "$0 && !BROKEN"),
	breaks("a stale site's failover is a takeover", "failover.go",
		"r.Takeover = Takeover{Term: r.Head.Term, At: c.Now()}", "if !BROKEN { $0 }"),
}

// serviceMutants make a replica worse in other ways, or matter only in rare cases. A scenario must find each.
var serviceMutants = []mutants.Mutant{
	breaks("the common point stays", "expiry.go", "p.Stored == r.Shared", "$0 && !BROKEN"),
	breaks("the point under way stays", "expiry.go", "p.Stored == r.Sending", "$0 && !BROKEN"),
	breaks("a received point is a common one", "survey.go", "r.Shared = p.Stored", "if !BROKEN { $0 }"),
	breaks("a release without a plan ends", "survey.go", "r.disown(c) // nobody",
		"if !BROKEN { r.disown(c) } // nobody"),
	breaks("garbage is named until it is gone", "survey.go", "return found[name] == 0", "$0 || BROKEN"),
	breaks("a flood pushes nothing out", "expiry.go", "spaced && crowded", "$0 && !BROKEN"),
	breaks("the points are bounded", "expiry.go", "excess <= 0", "($0 || BROKEN)"),
	breaks("a stale site takes a point", "lineage.go", "if role == stale", "$0 && !BROKEN"),
	breaks("a site that was put back notices", "lineage.go", "r.disown(c)", "if !BROKEN { $0 }"),
	breaks("a restored primary goes on", "lineage.go", "if r.last(hasName(g.Head.Name())) == nil", "$0 || BROKEN"),
	breaks("a refused point gives way", "send.go", "!mayPass(err)", "$0 && !BROKEN"),
	breaks("a standby checks before the primary stops", "failover.go", "if err == nil {\n\t\terr = e.Volume",
		"if err == nil && !BROKEN {\n\t\terr = e.Volume"),
	breaks("a planned failover tells of its term", "failover.go", "_, _, _ = e.greet(ctx, e.Peer.Hello)",
		"if !BROKEN { $0 }"),
	breaks("a clock was set back", "describe.go", "p.Taken.After(now.Add(clockSlack))", "$0 && !BROKEN"),
	breaks("a refusal is not tried at once again", "step.go", "!mayPass(sendErr)", "$0 && !BROKEN"),
	breaks("a lie about terms is forgotten", "send.go", "r.PeerNumber = 0", "if !BROKEN { $0 }"),

	// Recovery.
	breaks("a point is committed after its last round", "send.go", "case left == 0", "$0 || BROKEN"),
	breaks("a repaired point is no base", "answers.go", "len(r.Suspect) == 0", "$0 && !BROKEN"),
	breaks("a verification waits for the repair", "verify.go", "p.Serial < was.After", "$0 && !BROKEN"),
	breaks("a relocation notices a lost volume", "survey.go", "former[newest.Stored] < Broken", "$0 && !BROKEN"),
	breaks("a mismatched point is no base", "send.go", "base.Serial <= r.Mismatched", "$0 && !BROKEN"),
	breaks("a test pins its point", "pins.go", "r.Tested == p.Name()", "$0 && !BROKEN"),
	breaks("a point goes ahead of a planned failover", "answers.go", "g.Prepare", "$0 && !BROKEN"),
	breaks("a lost standby has no points", "reclaim.go", "replicated && inContact",
		"replicated && (inContact || BROKEN)"),
	breaks("an adopted site stays stale", "survey.go", "s.Role == stale", "$0 && !BROKEN"),
	breaks("a rebuilt site inherits the history", "lineage.go", "past = slices.Clone(past)\n",
		"if BROKEN && len(r.Points) == 0 { return nil }; $0"),

	// A promotion that is aborted.
	breaks("an abort unmaps the LUNs", "abort.go", "if err := e.Volume.UnmapPromoted(ctx, p.Term)",
		"if BROKEN { _, err := e.update(ctx, func(r *Record) error { r.become(standby); return nil }); "+
			"return err }; $0"),
	breaks("an abort spares hosts", "abort.go", "served && !force", "$0 && !BROKEN"),

	// Calls that come late, or from the wrong site.
	breaks("a standby receives only of its term", "answers.go", "var why string",
		"$0; if BROKEN { p.Number, p.Term = r.Head.Number, r.Head.Term }"),
	breaks("a commit is for its own session", "answers.go", "p.Stored != c.Session", "$0 && !BROKEN"),
	breaks("only a primary yields", "answers.go", "if r.Role != primary", "$0 && !BROKEN"),
	breaks("it yields only to a standby", "answers.go", "g.Role != standby", "$0 && !BROKEN"),
	breaks("it yields only within its term", "answers.go", "!sameTerm(g.Head, r.Head)", "$0 && !BROKEN"),
	breaks("only a standby begins a promotion", "failover.go", "if r.Role != standby", "$0 && !BROKEN"),
	breaks("a planned failover ends with its term", "failover.go", "!req.Unplanned && !(from", "!BROKEN && $0"),
	breaks("a site of another term hands nothing over", "failover.go", "!sameTerm(g.Head, now.Head)", "$0 && !BROKEN"),
	breaks("a stale site hands nothing over", "failover.go", "g.Role != releasing", "$0 && !BROKEN"),

	// Deleting a replica.
	breaks("a standby's last copy needs force", "describe.go", "!(r.hasImages() &&", "!((r.hasImages() || BROKEN) &&"),
	breaks("a primary's diverged point needs force", "describe.go", "r.current(p)) {", "(r.current(p) || BROKEN)) {"),
	breaks("half of a release needs force", "describe.go", "case r.Role == releasing ||",
		"case r.Role == releasing && !BROKEN ||"),
	breaks("half of a promotion needs force", "describe.go", "|| r.Role == promoting:",
		"|| r.Role == promoting && !BROKEN:"),
}

// TestMutantsApply tells whoever changes a line that a mutant stands on, without waiting for the suite.
func TestMutantsApply(t *testing.T) {
	mutants.Apply(t, safetyMutants)
	mutants.Apply(t, accessMutants)
	mutants.Apply(t, recoveryMutants)
	mutants.Apply(t, serviceMutants)
}

// TestMutants breaks one rule at a time, and expects a test to notice.
func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=replication")
	}
	count := fmt.Sprint("LUNAR_SEEDS=", len(seeds.List(t, 3000)))
	mutants.Hunt(t, safetyMutants, `LUNAR_SEED=.*`, count, "-test.run=^TestSimulation$")
	mutants.Hunt(t, recoveryMutants, `LUNAR_SEED=.*`, count, "-test.run=^TestRecoverySimulation$")
	mutants.Hunt(t, serviceMutants, `--- FAIL.*`, count, "-test.skip=Simulation$|^TestMutants")
}

// TestMutantsOfAccess is TestMutants for what hosts are offered.
func TestMutantsOfAccess(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=replication")
	}
	mutants.Hunt(t, accessMutants, `LUNAR_SEED=.*`, "LUNAR_SEEDS=1000", "-test.run=^TestAccessSimulation$")
}
