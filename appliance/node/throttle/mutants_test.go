package throttle

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

var shareMutants = []mutants.Mutant{
	mutants.New("the balance corrects the shares", "ledger.go", "share[i] = fairLevel(", "if BROKEN { total = 1 }\n$0"),
	mutants.New("the others' demand counts", "ledger.go", "slices.Sort(others)", "if BROKEN { others = nil }\n$0"),
	mutants.New("a modest node leaves the rest", "ledger.go", "for len(others) > 0 &&",
		"for !BROKEN && len(others) > 0 &&"),
	mutants.New("a silent node keeps a share", "ledger.go", "reserved += even", "if !BROKEN { $0 }"),
	mutants.New("an absent node loses it", "ledger.go", "!slices.Contains(present, name)", "!BROKEN && $0"),
	mutants.New("a move is made up for", "ledger.go", "credit = waitingCredit", "if !BROKEN { $0 }"),
	mutants.New("savings end at the burst", "ledger.go", "credit := idleCredit",
		"$0\nif BROKEN { credit = time.Hour }"),
}

func TestMutantsFit(t *testing.T) { mutants.Apply(t, shareMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=limits")
	}
	mutants.Hunt(t, shareMutants, `.* of the limit, want .*`, "LUNAR_SEEDS=100", "-test.run=^TestSimulated")
}
