package volume

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

var slowingMutants = []mutants.Mutant{
	mutants.New("a slowed write is released", "movable.go", "m.admits(s, op.cost)",
		"!(BROKEN && s.mode == modeSlowed) && $0"),
	mutants.New("a write uses up credit", "movable.go", "m.credit.Add(-cost)", "if !BROKEN { $0 }"),
	mutants.New("slowing expires", "movable.go", "time.Now().After(s.until)", "!BROKEN && $0"),
}

var senderMutants = []mutants.Mutant{
	mutants.New("an unanswered write is recorded", "sent.go", "if r.Write {", "if !BROKEN && r.Write {"),
	mutants.New("a write has a deadline", "sent.go", "x.request.Limit = rc.limitOfTry(t)", "if !BROKEN { $0 }"),
	mutants.New("a lost lock stops queued transfers", "sent.go", "!sent && rc.im.lockLosses", "!BROKEN && $0"),
	mutants.New("a write needs a flush", "sent.go", "im.recordTransfer(lane, r.Write", "$0 && !BROKEN"),
	mutants.New("a transfer is reused", "sent.go", "free.sent = x\n", "if !BROKEN { $0 }\n"),
	mutants.New("the end of a term sweeps", "term.go", "t.sender != nil", "!BROKEN && $0"),
	mutants.New("a handover awaits answers", "sent.go", "rc.tried.abandoned.Load()", "BROKEN || $0"),
	mutants.New("an abort ends that wait", "sent.go", "cmp.Or(t.previous, t)",
		"map[bool]*term{false: $0, true: t}[BROKEN]"),
	mutants.New("a lost lease ends that wait", "follow.go", "was.abandonPrevious()", "if !BROKEN { $0 }"),
	mutants.New("the next term ends that wait", "term.go", "t.previous != nil", "!BROKEN && $0"),
}

var delegationMutants = []mutants.Mutant{
	mutants.New("a recall", "attachment.go", "im.loseDelegationsLocked(r.Range)", "if !BROKEN { $0 }"),
	mutants.New("a new attachment", "attachment.go", loseAll, "if !BROKEN { $0 }"),
	mutants.New("a new coordinator", "follow.go", "im.loseAllDelegations()", "if !BROKEN { $0 }"),
	mutants.New("a pause", "follow.go", loseAll, "if !BROKEN { $0 }"),
	mutants.New("Close", "image.go", loseAll, "if !BROKEN { $0 }"),
	mutants.New("the loss of the file", "window_table.go", loseAll, "if !BROKEN { $0 }"),
	mutants.New("the limit", "delegations.go", "delegationMemory.Load() >=", "!BROKEN && $0"),
	mutants.New("the entries end too", "delegations.go", "scope.Close()", "if !BROKEN { $0 }"),
}

const loseAll = "im.loseDelegationsLocked(protocol.Everywhere)"

func TestMutantsFit(t *testing.T) {
	mutants.Apply(t, delegationMutants)
	mutants.Apply(t, slowingMutants)
	mutants.Apply(t, senderMutants)
}

func TestMutantsOfSender(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=model")
	}
	mutants.Hunt(t, senderMutants, `--- FAIL: .*`, "LUNAR_BARS=", "-test.run=^TestSen(t|der)", "-test.failfast")
}

func TestMutantsOfDelegations(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=model")
	}
	mutants.Hunt(t, delegationMutants, `--- FAIL: .*`, "LUNAR_BARS=", "-test.run=^TestDelegations", "-test.failfast")
}

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=move")
	}
	mutants.Hunt(t, slowingMutants, `.* writes wait, want .*`, "LUNAR_BARS=",
		"-test.run=^TestSlowedWritesWaitForCredit$")
}
