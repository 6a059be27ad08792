package steps

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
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
	// SettleTime lets a host's path checker reinstate a path after the login. multipathd checks every 20 s at the
	// latest.
	SettleTime = 30 * time.Second
)

const maxReason = 1000 // characters

// Facts are what a node has observed after it read the record.
type Facts struct {
	Self    string          // see Subject
	Up      map[string]bool // has every member
	InStep  time.Duration   // since this node first saw the record's Progress
	Settled time.Duration   // how long this node has seen itself recovered without a break
	Down    time.Duration   // how long the node whose turn it is has been down in this step
	Blocked time.Duration   // how long faults have held up this step without a break
	Stall   Stall

	// Only the node whose turn it is needs the rest. The texts are empty if all is well.
	Boot      maintenance.Boot
	Unknown   string // why the facts are incomplete
	Unhealthy string // what is wrong in the cluster, apart from this node's own state
	Resyncing string // the mirror whose second copy is not current yet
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

// stepDecision is a decision in progress. It changes a private copy of the record.
type stepDecision struct {
	records.Rollout
	Facts
	node *records.RolloutNode
}

func newStepDecision(r records.Rollout, f Facts) *stepDecision {
	r.Nodes = slices.Clone(r.Nodes)
	return &stepDecision{r, f, &r.Nodes[current(&r)]}
}

// Decide returns what the node f.Self does next. Turn must not be empty.
func Decide(r records.Rollout, f Facts) Decision {
	d := newStepDecision(r, f)
	action := None
	if d.node.Name == f.Self {
		action = d.act()
	} else {
		d.watch()
	}
	return Decision{action, d.Rollout}
}

// Failed returns the record to store if the action of Decide has failed.
func Failed(r records.Rollout, f Facts, action Action, err *api.Error) records.Rollout {
	d := newStepDecision(r, f)
	reason := fmt.Sprintf("node %s: %s", f.Self, err.Message)
	transient := err.Code == api.Unavailable || err.Code == api.Unreachable || err.Code == api.Busy
	if (action == Verify || action == Install) && !transient {
		d.stop(reason)
	} else { // an election may delay a drain, and the shutdown may swallow the agent's reply
		d.wait(HealthLimit, reason)
	}
	return d.Rollout
}

func (d *stepDecision) watch() {
	name, step := d.node.Name, d.node.Step
	switch up, member := d.Up[name]; {
	case !member:
		d.advance(Removed)
	case d.InStep > StepLimit && step == Rebooting:
		d.stop(withCause(fmt.Sprintf("node %s has not completed its reboot within an hour", name), d.node.Missing))
	case d.InStep > StepLimit:
		d.stop(fmt.Sprintf("node %s has made no progress for an hour", name))
	case !up && step != Rebooting && step != Recovering && d.Down > HealthLimit:
		d.stop(fmt.Sprintf("node %s is down or drained", name))
	}
}

func (d *stepDecision) act() Action {
	switch {
	case d.Unknown != "" && (d.node.Step == Rebooting || d.node.Step == Recovering):
		d.wait(StepLimit, d.Unknown)
	case d.Unknown != "":
		d.wait(HealthLimit, d.Unknown)
	case d.Boot.Rebooting:
		d.wait(StepLimit, fmt.Sprintf("node %s is rebooting", d.Self))
	case d.Boot.Trial:
		d.node.Missing = shorten(cmp.Or(d.Boot.Missing, d.node.Missing))
		d.wait(StepLimit, withCause(fmt.Sprintf("node %s runs %s on trial", d.Self, d.Boot.Version), d.Boot.Missing))
	case d.Boot.Version == d.Version:
		d.awaitRecovery()
	case d.node.Step == Recovering, inFlight(d.node.Step) && d.Boot.ID != d.node.Boot:
		d.stop(d.describeRollback())
		d.Reason = shorten(d.describeRollback()) // also after a cancellation or an earlier stop
		return d.withdraw()
	case d.State != Running:
		return d.withdraw()
	default:
		return d.proceed()
	}
	return None
}

func (d *stepDecision) describeRollback() string {
	if d.node.Step == Installing {
		return fmt.Sprintf("node %s restarted while it installed the update", d.Self)
	}
	return withCause(fmt.Sprintf("node %s rolled back to %s", d.Self, d.Boot.Version),
		cmp.Or(d.node.Missing,
			"the new version did not become ready; see the support bundle's logs of the previous boot"))
}

func (d *stepDecision) withdraw() Action {
	d.advance(Pending)
	if d.Boot.Next == d.Version {
		return Withdraw
	}
	return None
}

// proceed takes a node that runs the old version one step further.
func (d *stepDecision) proceed() Action {
	switch step, obstacle := d.node.Step, d.obstacle(); {
	case step == Pending:
		d.advance(Verified)
		return Verify
	case d.Unhealthy == "" && d.Resyncing != "":
		d.waitRoutinely(d.Resyncing)
	case obstacle != "":
		d.wait(HealthLimit, obstacle)
	case step == Verified:
		d.node.Boot = d.Boot.ID
		d.node.Missing = ""
		d.advance(Installing)
		return RememberHosts // in case of a power cut before the planned reboot
	case step == Installing:
		d.advance(Installed)
		return Install
	case d.Boot.Next != d.Version: // a resumption has overtaken the record of a withdrawal
		d.advance(Pending)
	case step == Installed:
		d.advance(Rebooting)
		return RememberHosts
	default:
		return Reboot
	}
	return None
}

func (d *stepDecision) obstacle() string {
	switch {
	case d.Unhealthy != "":
		return d.Unhealthy
	case !d.Up[d.Self] && d.node.Step != Rebooting: // an interrupted Reboot leaves its drain
		return fmt.Sprintf("node %s is drained or has no session with the cluster", d.Self)
	case d.node.Step == Recovering:
		return d.LostPaths
	case d.Force:
		return ""
	}
	return d.Outage
}

func (d *stepDecision) awaitRecovery() {
	switch obstacle := d.obstacle(); {
	case d.node.Step != Recovering:
		d.advance(Recovering)
	case obstacle != "":
		d.wait(RecoveryLimit, obstacle)
	case d.Resyncing != "":
		d.waitRoutinely(d.Resyncing)
	case d.HasHosts && d.Settled < SettleTime:
		d.waitRoutinely("the hosts are reinstating their paths")
	default:
		d.advance(Done)
	}
}

func (d *stepDecision) advance(step string) {
	d.node.Step = step
	d.Progress++
	if current(&d.Rollout) < 0 {
		d.State = Finished
	}
	if d.State == Running || d.State == Finished {
		d.Reason = ""
		d.Routine = false
	}
}

// wait stops the update once faults have lasted for limit. StepLimit bounds a fault that comes and goes.
func (d *stepDecision) wait(limit time.Duration, reason string) {
	if d.Blocked > limit || d.InStep > StepLimit {
		d.stop(reason)
	} else if d.State == Running {
		d.Reason = shorten(reason)
		d.Routine = false
	}
}

// waitRoutinely waits for something that is no fault, so the time does not count as Blocked.
func (d *stepDecision) waitRoutinely(reason string) {
	d.wait(StepLimit, reason)
	if d.State == Running {
		d.Routine = true
	}
}

func (d *stepDecision) stop(reason string) {
	if d.State == Running {
		d.State = Stopped
		d.Routine = false
		d.Reason = shorten(reason)
	}
}

func shorten(text string) string { return fmt.Sprintf("%.*s", maxReason, text) }

func withCause(text, cause string) string {
	if cause == "" {
		return text
	}
	return text + ": " + cause
}
