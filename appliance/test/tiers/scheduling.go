package tiers

import (
	"slices"
	"strings"
)

// These lists have the syntax of Part.Tests, and apply in every part.
const (
	// aloneTests judge real time, so nothing runs beside them.
	aloneTests = "e2e/cluster:Apart e2e/repair:RepairUnderLoad " +
		"node/fence/guard:KillsAStoppedDaemonAtItsDeadline|StoppedWithoutAGuard"
	// spreadTests get a process each, since their packages would take minutes otherwise. They start in this order.
	spreadTests = "e2e/cluster e2e/namespace cluster/members daemon e2e/... cluster/elections"
	// diskTests need files that can be zeroed in place, which files in memory cannot.
	diskTests = "datapath/uring/... datapath/device/... datapath/coordinator"
)

var (
	aloneIndex  = indexIn(aloneTests)
	spreadIndex = indexIn(spreadTests)
	diskIndex   = indexIn(diskTests)
)

// indexIn returns a function that finds the first entry of the list for a test, or -1.
func indexIn(list string) func(*Test) int {
	var matchers []func(*Test) bool
	for entry := range strings.FieldsSeq(list) {
		matchers = append(matchers, matcher(entry))
	}
	return func(t *Test) int {
		return slices.IndexFunc(matchers, func(match func(*Test) bool) bool { return match(t) })
	}
}

// Alone reports whether the test needs the machine to itself.
func (t *Test) Alone() bool { return aloneIndex(t) >= 0 }

// idleMachineNames mark a test that needs an idle machine when bars are enforced: it has a bar or the default lease.
var idleMachineNames = []string{"bars", "labtest.ExpiringLease", "labtest.FaultTimings"}

// RunsAlone reports whether nothing may run beside a test of this part. A suite's tests run alone unless the part
// asks for several jobs.
func (p *Part) RunsAlone(t *Test) bool {
	hasBars := strings.Contains(p.Env, "LUNAR_BARS=1")
	return t.Alone() || p.Tier == Long && (p.Jobs <= 1 || hasBars && slices.ContainsFunc(idleMachineNames, t.uses))
}

// NeedsDisk reports whether the test's scratch files must be on a disk.
func (t *Test) NeedsDisk() bool { return diskIndex(t) >= 0 }

// SpreadOrder returns the start order of a test that gets a process of its own, or -1.
func (t *Test) SpreadOrder() int { return spreadIndex(t) }
