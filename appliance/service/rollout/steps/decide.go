package steps

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/maintenance"
)

const (
	// HealthLimit is how long a fault may last before it stops the update.
	HealthLimit = 2 * time.Minute
	// RecoveryLimit is how long an updated node may take to get its SAN paths and hosts back.
	RecoveryLimit = 10 * time.Minute
	// StepLimit bounds every step. It allows for two failed trials and three slow boots.
	StepLimit = time.Hour
	// SettleTime lets a host's path checker reinstate a path after the login. multipathd checks every 20 s at the latest.
	SettleTime = 30 * time.Second
)

const (
	settling  = "the hosts are reinstating their paths"
	maxReason = 1000 // characters
)

// Facts are what a node has observed after it read the record.
type Facts struct {
	Self      string
	Up        map[string]bool // has every member
	InStep    time.Duration   // since this node first saw the record's Progress
	Unchanged time.Duration   // since this node first saw the record's revision
	Down      time.Duration   // how long the node whose turn it is has been down in this step

	// Only the node whose turn it is needs the rest. The texts are empty if all is well.
	Boot      maintenance.Boot
	Unknown   string // why the facts are incomplete
	Unhealthy string // what is wrong in the cluster, apart from this node's own state
	Outage    string // what would fail without this node
	LostPaths string // the hosts that have not returned to this node
	HasHosts  bool
}

// Action is a node's work on its own machine.
type Action int

// The actions.
const (
	None   Action = iota
	Verify        // fetch the bundle and verify it
	RememberHosts
	Install
	Reboot
	Withdraw
)

// Decision is an action, and the record to store after the action has succeeded.
type Decision struct {
	Action Action
	Next   records.Rollout
}

// turn is a private copy of the record, which the decision changes.
type turn struct {
	records.Rollout
	Facts
	node *records.RolloutNode
}

func newTurn(r records.Rollout, f Facts) *turn {
	r.Nodes = slices.Clone(r.Nodes)
	return &turn{r, f, &r.Nodes[current(&r)]}
}

// Decide returns what the node f.Self does next. Turn must not be empty.
func Decide(r records.Rollout, f Facts) Decision {
	t := newTurn(r, f)
	action := None
	if t.node.Name == f.Self {
		action = t.act()
	} else {
		t.watch()
	}
	return Decision{action, t.Rollout}
}

// Failed returns the record to store if the action of Decide has failed.
func Failed(r records.Rollout, f Facts, action Action, err error) records.Rollout {
	t := newTurn(r, f)
	reason := fmt.Sprintf("node %s: %v", f.Self, err)
	if action == Verify || action == Install {
		t.stop(reason)
	} else { // an election may delay a drain, and the shutdown may swallow the agent's reply
		t.wait(HealthLimit, reason)
	}
	return t.Rollout
}

func (t *turn) watch() {
	name, step := t.node.Name, t.node.Step
	switch up, member := t.Up[name]; {
	case !member:
		t.advance(Removed)
	case t.InStep > StepLimit && step == Rebooting:
		t.stop(withCause(fmt.Sprintf("node %s has not completed its reboot within an hour", name), t.node.Missing))
	case t.InStep > StepLimit:
		t.stop(fmt.Sprintf("node %s has made no progress for an hour", name))
	case !up && step != Rebooting && step != Recovering && t.Down > HealthLimit:
		t.stop(fmt.Sprintf("node %s is down or drained", name))
	}
}

func (t *turn) act() Action {
	switch {
	case t.Unknown != "" && (t.node.Step == Rebooting || t.node.Step == Recovering):
		t.wait(StepLimit, t.Unknown)
	case t.Unknown != "":
		t.wait(HealthLimit, t.Unknown)
	case t.Boot.Rebooting:
		t.wait(StepLimit, fmt.Sprintf("node %s is rebooting", t.Self))
	case t.Boot.Trial:
		t.node.Missing = shorten(cmp.Or(t.Boot.Missing, t.node.Missing))
		t.wait(StepLimit, withCause(fmt.Sprintf("node %s runs %s on trial", t.Self, t.Boot.Version), t.Boot.Missing))
	case t.Boot.Version == t.Version:
		t.awaitRecovery()
	case t.node.Step == Recovering, inFlight(t.node.Step) && t.Boot.ID != t.node.Boot:
		t.stop(t.describeRollback())
		t.Reason = shorten(t.describeRollback()) // also after a cancellation or an earlier stop
		return t.withdraw()
	case t.State != Running:
		return t.withdraw()
	default:
		return t.proceed()
	}
	return None
}

func (t *turn) describeRollback() string {
	if t.node.Step == Installing {
		return fmt.Sprintf("node %s restarted while it installed the update", t.Self)
	}
	return withCause(fmt.Sprintf("node %s rolled back to %s", t.Self, t.Boot.Version),
		cmp.Or(t.node.Missing, "the new version did not become ready; see the support bundle's logs of the previous boot"))
}

func (t *turn) withdraw() Action {
	t.advance(Pending)
	if t.Boot.Next == t.Version {
		return Withdraw
	}
	return None
}

// proceed takes a node that runs the old version one step further.
func (t *turn) proceed() Action {
	switch step, obstacle := t.node.Step, t.obstacle(); {
	case step == Pending:
		t.advance(Verified)
		return Verify
	case obstacle != "":
		t.wait(HealthLimit, obstacle)
	case step == Verified:
		t.node.Boot = t.Boot.ID
		t.node.Missing = ""
		t.advance(Installing)
		return RememberHosts // in case of a power cut before the planned reboot
	case step == Installing:
		t.advance(Installed)
		return Install
	case t.Boot.Next != t.Version: // a resumption has overtaken the record of a withdrawal
		t.advance(Pending)
	case step == Installed:
		t.advance(Rebooting)
		return RememberHosts
	default:
		return Reboot
	}
	return None
}

func (t *turn) obstacle() string {
	switch {
	case t.Unhealthy != "":
		return t.Unhealthy
	case !t.Up[t.Self] && t.node.Step != Rebooting: // an interrupted Reboot leaves its drain
		return fmt.Sprintf("node %s is drained or has no session with the cluster", t.Self)
	case t.node.Step == Recovering:
		return t.LostPaths
	case t.Force:
		return ""
	}
	return t.Outage
}

func (t *turn) awaitRecovery() {
	switch obstacle := t.obstacle(); {
	case t.node.Step != Recovering:
		t.advance(Recovering)
	case obstacle != "":
		t.wait(RecoveryLimit, obstacle)
	case t.HasHosts && (t.Reason != settling || t.Unchanged < SettleTime):
		t.wait(StepLimit, settling)
	default:
		t.advance(Done)
	}
}

func (t *turn) advance(step string) {
	t.node.Step = step
	t.Progress++
	if current(&t.Rollout) < 0 {
		t.State = Finished
	}
	if t.State == Running || t.State == Finished {
		t.Reason = ""
	}
}

func (t *turn) wait(limit time.Duration, reason string) {
	if t.InStep > limit {
		t.stop(reason)
	} else if t.State == Running {
		t.Reason = shorten(reason)
	}
}

func (t *turn) stop(reason string) {
	if t.State == Running {
		t.State = Stopped
		t.Reason = shorten(reason)
	}
}

func shorten(text string) string { return fmt.Sprintf("%.*s", maxReason, text) }

func withCause(text, cause string) string {
	if cause == "" {
		return text
	}
	return text + ": " + cause
}

// Stopwatch measures the durations in Facts. Each process has its own.
type Stopwatch struct {
	id               string
	progress         int
	revision         int64
	stepped, changed time.Time
	lastUp           time.Time
}

// Read returns Facts.InStep and Facts.Unchanged for a record that was read at now.
func (s *Stopwatch) Read(r *records.Rollout, revision int64, now time.Time) (inStep, unchanged time.Duration) {
	if r.ID != s.id || r.Progress != s.progress {
		*s = Stopwatch{id: r.ID, progress: r.Progress, stepped: now, lastUp: now}
	}
	if revision != s.revision {
		s.revision = revision
		s.changed = now
	}
	return now.Sub(s.stepped), now.Sub(s.changed)
}

// Down returns Facts.Down, given whether the node whose turn it is is up. Call it after Read.
func (s *Stopwatch) Down(up bool, now time.Time) time.Duration {
	if up {
		s.lastUp = now
	}
	return now.Sub(s.lastUp)
}
