package coordinator_test

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

// The mutants that need a read cache are in appliance/test/e2e/datapath.
var delegationMutants = []mutants.Mutant{
	mutants.New("overwrites", "write.go", "!im.table.Delegated(r)", "(BROKEN || $0)"),
	mutants.New("remote grants", "demand.go", "extents = rg.im.table.RestrictDelegated(extents)", "if !BROKEN { $0 }"),
	mutants.New("unshared blocks are recalled", "delegation.go", "if !due {", "if BROKEN || !due {"),
	mutants.New("kept ranges", "delegation.go", "!d.im.table.KeepsAny(region)", "(BROKEN || $0)"),
}

func TestDelegationMutantsFit(t *testing.T) { mutants.Apply(t, delegationMutants) }

func TestMutantsOfDelegations(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=model")
	}
	mutants.Hunt(t, delegationMutants, `--- FAIL: .*`, "LUNAR_BARS=", "-test.failfast", "-test.run=^TestDelegation",
		"-test.skip=Mutants")
}
