package guard

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

var deadlineMutants = []mutants.Mutant{
	mutants.New("the kill timer is armed for the deadline", "killtimer.go", "at.Value = ",
		"if BROKEN { deadline += 5 * time.Second }\n$0"),
	mutants.New("a renewal arms the kill timer", "start.go", "was = w.renew(deadline)", "$0\nif BROKEN { return }"),
	mutants.New("the guard wakes at the deadline", "main.go", "wake := s.shared.deadline()",
		"$0\nif BROKEN && wake != 0 { wake += 5 * time.Second }"),
	mutants.New("a later feed does not delay the guard", "main.go", "next < wake", "BROKEN || $0"),
	mutants.New("the guard acts at the deadline", "main.go", "now >= d", "(!BROKEN || now-d >= 5*time.Second) && $0"),
	mutants.New("only a grace period postpones the kill", "grace.go", "!inGrace ||", "!BROKEN && $0"),
	mutants.New("a grace period ends", "grace.go", "now >= deadline+UnmountGrace", "!BROKEN && $0"),
	mutants.New("a renewal ends the grace period", "shared.go", "atomic.StoreUint64(w.field(atGrace), 0)", "if !BROKEN { $0 }"),
	mutants.New("a grace period starves the watchdog", "grace.go", "if first {", "if BROKEN { s.watchdog.feed(now) }\n$0"),
	mutants.New("nothing is added in a grace period", "grace.go", "inGrace || s.disarmed", "!BROKEN && $0"),
}

func TestMutantsFit(t *testing.T) { mutants.Apply(t, deadlineMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=fence")
	}
	mutants.Hunt(t, deadlineMutants, `deadline_test.go.*, want .*`, "LUNAR_BARS=", "-test.run=^TestDeadline")
}
