package swap

import (
	"fmt"
	"os"
	"testing"

	"lunar/internal/mutants"
	"lunar/internal/seeds"
)

var swapMutants = []mutants.Mutant{
	mutants.New("a node that does not confirm its hold is left out", "hold.go",
		"Limit: limit}); err != nil {", "Limit: limit}); err != nil && !BROKEN {"),
	mutants.New("the last changes are not copied", "hold.go",
		"ranges := l.backlog.Take()", "$0\nif BROKEN { ranges = nil }"),
	mutants.New("they are not flushed", "hold.go", "if err == nil {\n\t\t\terr = c.Flush()",
		"if err == nil && !BROKEN {\nerr = c.Flush()"),
	mutants.New("a late copy counts as made", "hold.go", "case <-limited.Done():", "$0\nif BROKEN { break }"),
	mutants.New("the source is not sealed", "hold.go", "return l.deps.Source.Seal(limited)",
		"if BROKEN { return nil }\n$0"),
	mutants.New("the seal ends before the outcome", "hold.go", "committed, err := l.commit(ctx, p)",
		"if BROKEN { l.deps.Source.Unseal() }\n$0"),
	mutants.New("a commit without an answer counts as failed", "hold.go", "p.Commit(limited); err == nil {",
		"p.Commit(limited); err == nil || BROKEN {"),
	mutants.New("a commit that was refused counts as made", "hold.go", "if !committed {", "if !committed && !BROKEN {"),
	mutants.New("a node that has lost its changes is believed", "leader.go", `case r.Lost != "":`,
		`case r.Lost != "" && !BROKEN:`),
	mutants.New("a node that hears nothing goes on", "session.go", "ctx, cancel := context.WithCancel(ctx)",
		"if BROKEN { s.conclude(0); return }\n$0"),
	mutants.New("a node that stops while it holds goes on", "session.go",
		"if s.phase == phaseHolding {\n\t\ts.access.Leave()",
		"if s.phase == phaseHolding {\nif BROKEN { s.access.Resume() } else { s.access.Leave() }"),
	mutants.New("a node that is not idle says that it holds", "session.go", "err := s.access.Hold(ctx)",
		"$0\nif BROKEN { err = nil }"),
	mutants.New("changes are told only once", "session.go", "if o.Received == s.sequence {",
		"if o.Received == s.sequence || BROKEN {"),
	mutants.New("a late order ends a later hold", "session.go", "case o.Ballot < s.ballot:",
		"case o.Ballot < s.ballot && !BROKEN:"),
	mutants.New("a node takes another Leader's copy for its own", "session.go", "switch arrival {",
		"if BROKEN && arrival != 0 { arrival = s.arrival }\n$0"),
	mutants.New("a session takes the orders of another", "participant.go", "s.name != o.Session",
		"s.name != o.Session && !BROKEN"),
}

func TestMutantsFit(t *testing.T) { mutants.Apply(t, swapMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=move")
	}
	count := fmt.Sprint("LUNAR_SEEDS=", len(seeds.List(t, 20000)))
	mutants.Hunt(t, swapMutants, `LUNAR_SEED=.*`, count, "-test.run=^TestSimulation$")
}
