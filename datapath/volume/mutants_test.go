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

func TestMutantsFit(t *testing.T) { mutants.Apply(t, slowingMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=move")
	}
	mutants.Hunt(t, slowingMutants, `.* writes wait, want .*`, "LUNAR_BARS=",
		"-test.run=^TestSlowedWritesWaitForCredit$")
}
