package steps

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

func withoutCase(rule, condition string) mutants.Mutant {
	return mutants.New(rule, "decide.go", "case "+condition+":", "case "+condition+" && !BROKEN:")
}

var stepMutants = []mutants.Mutant{
	withoutCase("an unhealthy cluster is updated", `t.Unhealthy != ""`),
	withoutCase("a trial counts as confirmed", "t.Boot.Trial"),
	withoutCase("a reboot is repeated", "t.Boot.Rebooting"),
	withoutCase("a cancellation is ignored", "t.State != Running"),
	withoutCase("the hosts are not awaited", "t.node.Step == Recovering"),
	withoutCase("a withdrawn image is booted", "t.Boot.Next != t.Version"),
	withoutCase("an evicted node keeps its turn", "!member"),
	mutants.New("a node that is needed reboots", "decide.go", "case t.Force:", "case t.Force || BROKEN:"),
	mutants.New("paths do not settle", "decide.go", "case t.HasHosts &&", "$0 !BROKEN &&"),
	mutants.New("a rollback is retried", "decide.go", "t.stop(t.describeRollback())", "if !BROKEN { $0 }"),
	mutants.New("an image is not withdrawn", "decide.go", "return Withdraw", "if !BROKEN { $0 }"),
	mutants.New("a wait has no limit", "decide.go", "func (t *turn) watch() {", "$0\nif BROKEN { t.InStep = 0 }"),
	mutants.New("a node acts before its record", "decide.go", "t.advance(Installing)", "$0\nif BROKEN { return Install }"),
	mutants.New("a node installs before the others verify", "record.go", "return n.Step == step",
		"$0 || BROKEN && step == Pending && n.Step == Verified"),
}

func TestMutantsApply(t *testing.T) { mutants.Apply(t, stepMutants) }

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=install` runs it")
	}
	mutants.Hunt(t, stepMutants, `VIOLATION: .*`, "LUNAR_SEEDS=1000", "-test.run=^TestSimulation$")
}
