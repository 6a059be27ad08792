package machine

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

var ruleMutants = []mutants.Mutant{
	mutants.New("rule 2: an error goes straight to md", "machine.go", "m.stall(g, tag, RequestFailed)",
		"if BROKEN { m.answer(g, tag, IOError); return }\n$0"),
	mutants.New("rule 2: a write's medium error goes to md", "machine.go", "result == MediumError && r.Op == Read",
		"result == MediumError && (r.Op == Read || BROKEN)"),
	mutants.New("rule 2: an unknown outcome counts as a drop", "failure.go", "m.finish(&g.drop, l, outcome)",
		"if BROKEN && outcome == Unknown { outcome = Recorded }\n$0"),
	mutants.New("rule 2: the log may overflow", "readerrors.go", "if m.mayFillLog()", "$0 && !BROKEN"),
	mutants.New("rule 3: writes go on before the drop", "machine.go", "m.unused.Without(g.leg) != 0", "$0 && !BROKEN"),
	mutants.New("rule 3: an old check serves a new write", "machine.go", "r.check == checking", "$0 || BROKEN"),
	mutants.New("rule 4: metadata waits for a bit", "bitmap.go", "if r.Offset >= g.bitmap.dataSize {",
		"if r.Offset >= g.bitmap.dataSize && !BROKEN {"),
	mutants.New("rule 4: no write waits", "bitmap.go", "if m.marked ||", "$0 BROKEN ||"),
	mutants.New("rule 4: one leg's bit suffices", "bitmap.go", "m.covered.Has(other.leg)",
		"$0 && (!BROKEN || other == g)"),
	mutants.New("rule 4: bitmap writes overtake each other", "machine.go", "g.bitmap.mustWait(tag)", "$0 && !BROKEN"),
	mutants.New("rule 4: a bit counts until it is cleared on the disk", "bitmap.go", "b.clear(w)", "if !BROKEN { $0 }"),
	mutants.New("rule 4: an unknown outcome counts as the mark", "bitmap.go", "m.marked = outcome == Recorded",
		"$0 || BROKEN"),
	mutants.New("rule 5: later answers hide a hung request", "failure.go", "r.forwardedAt >= answered.forwardedAt",
		"($0 || BROKEN)"),
	mutants.New("rule 5: a deep queue times out", "machine.go", "m.moveQueue(g, r)", "if !BROKEN { $0 }"),
	mutants.New("rule 5: nothing times out", "failure.go", "m.startDrop(g, TimedOut)", "if !BROKEN { $0 }"),
	mutants.New("rule 5: the last copy is not retried", "failure.go", "case failing &&", "$0 !BROKEN &&"),
	mutants.New("rule 7: the last copy's error goes to md", "failure.go", "m.end(g.leg, g.cause)",
		"if BROKEN { m.fail(g); return }\n$0"),
	mutants.New("rule 7: answers follow the end", "machine.go", "m.ended = true", "m.ended = !BROKEN"),
	mutants.New("rule 16: a write does not wait for the log", "badblocks.go", "if !b.changed &&",
		"if BROKEN || !b.changed &&"),
	mutants.New("rule 16: a late error undoes a write", "badblocks.go", "if r.overtaken ||",
		"if r.overtaken && !BROKEN ||"),
	mutants.New("rule 16: a new error is never logged", "badblocks.go", "if e.Length <= pageSize", "$0 && !BROKEN"),
	mutants.New("rule 16: garbage heals a recovering copy", "badblocks.go", "if r.overBad && m.covered.Has(g.leg)",
		"if r.overBad && (BROKEN || m.covered.Has(g.leg))"),
	mutants.New("rule 16: md's log is stored as it is", "badblocks.go", "b.listed = setOf(entries)",
		"$0\nif BROKEN { b.healed = nil }"),
	mutants.New("rule 16: the log may overflow", "badblocks.go", "if capacity < 0", "$0 && !BROKEN"),
	mutants.New("rule 16: garbage is awaited for ever", "failure.go", "m.refuseGarbage(g)", "if !BROKEN { $0 }"),
	mutants.New("rule 16: a repair counts as garbage", "machine.go", "m.readSucceeded(g, r.extent())",
		"if !BROKEN { $0 }"),
	mutants.New("rule 16: a lucky read lets garbage pass", "badblocks.go", "b.pages = b.pages.Union(e.ranges())",
		"if !BROKEN { $0 }"),
}

func TestMutantsFit(t *testing.T) { mutants.Apply(t, ruleMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=mirror")
	}
	mutants.Hunt(t, ruleMutants, `wrong (outputs|state).*`, "LUNAR_SEEDS=", "-test.failfast", "-test.skip=Mutants")
}
