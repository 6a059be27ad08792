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
	withoutCase("an unhealthy cluster is updated", `d.Unhealthy != ""`),
	withoutCase("a trial counts as confirmed", "d.Boot.Trial"),
	withoutCase("a reboot is repeated", "d.Boot.Rebooting"),
	withoutCase("a cancellation is ignored", "d.State != Running"),
	withoutCase("the hosts are not awaited", "d.node.Step == Recovering"),
	withoutCase("a withdrawn image is booted", "d.Boot.Next != d.Version"),
	withoutCase("an evicted node keeps its turn", "!member"),
	mutants.New("a node that is needed reboots", "decide.go", "case d.Force:", "case d.Force || BROKEN:"),
	mutants.New("paths do not settle", "decide.go", "case d.HasHosts &&", "$0 !BROKEN &&"),
	mutants.New("settling begins before the paths return", "stopwatch.go", `f.LostPaths == ""`, "($0 || BROKEN)"),
	mutants.New("a rollback is retried", "decide.go", "d.stop(d.describeRollback())", "if !BROKEN { $0 }"),
	mutants.New("an image is not withdrawn", "decide.go", "return Withdraw", "if !BROKEN { $0 }"),
	mutants.New("a wait has no limit", "decide.go", "watch() {", "$0\nif BROKEN { d.InStep = 0 }"),
	mutants.New("a node acts before its record", "decide.go", "d.advance(Installing)",
		"$0\nif BROKEN { return Install }"),
	mutants.New("nodes of 0.8 get no proxy", "proxy.go", "proxy = self", "if !BROKEN { $0 }"),
	mutants.New("a node acts beside its proxy", "proxy.go", "switch proxy {", "if BROKEN { proxy = \"\" }\n$0"),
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
