package export

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

var acknowledgementMutants = []mutants.Mutant{
	mutants.New("a new lease repeats no acknowledgement", "renew.go", "id != current", "$0 && (id == 0 || !BROKEN)"),
	mutants.New("a late acknowledgement is forgotten", "renew.go", "s.storedUnder[naa] = 0", "if !BROKEN { $0 }"),
	mutants.New("missed records are not applied", "renew.go", "len(missed) == 0", "$0 || BROKEN"),
	mutants.New("an announcement outlives its incarnation", "announce.go", "a.publishedIn == now", "($0 || BROKEN)"),
	mutants.New("an announced unit delays changes", "announce.go", "a.revision < revision", "$0 && !BROKEN"),
	mutants.New("a failed withdrawal is forgotten", "acknowledge.go",
		"s.noteLease(0, elections.Acknowledgement{NAA: naa})", "if !BROKEN { $0 }"),
}

func TestMutantsFit(t *testing.T) { mutants.Apply(t, acknowledgementMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=scale")
	}
	mutants.Hunt(t, acknowledgementMutants, `violation: .*`, "LUNAR_SEEDS=400", "-test.run=^TestAcknowledgementSimulation$")
}
