package steps

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// The values of records.Rollout.State.
const (
	Running  = string(api.UpdateRunning)
	Stopped  = string(api.UpdateStopped)
	Canceled = string(api.UpdateCanceled)
	Finished = string(api.UpdateFinished)
)

// The values of records.RolloutNode.Step.
const (
	Pending    = "pending"
	Verified   = "verified"
	Installing = "installing"
	Installed  = "installed"
	Rebooting  = "rebooting"
	Recovering = "recovering"
	Done       = "done"
	Removed    = "removed" // the node has left the cluster
)

// inFlight reports whether a node in that step may have an unconfirmed image.
func inFlight(step string) bool { return step == Installing || step == Installed || step == Rebooting }

// current returns the index of the node whose turn it is, or -1 if no node is left.
func current(r *records.Rollout) int {
	for _, step := range []string{Recovering, Rebooting, Installed, Installing, Pending, Verified} {
		if i := slices.IndexFunc(r.Nodes, func(n records.RolloutNode) bool { return n.Step == step }); i >= 0 {
			return i
		}
	}
	return -1
}

// Turn returns the name of the node that has work to do, or "" if the update is at rest.
func Turn(r *records.Rollout) string {
	if i := current(r); i >= 0 && (r.State == Running || inFlight(r.Nodes[i].Step)) {
		return r.Nodes[i].Name
	}
	return ""
}

// CheckReplace refuses a new update while r is not at rest.
func CheckReplace(r *records.Rollout) error {
	plain, _ := Split(*r)
	if node := Turn(&plain); node != "" {
		return api.Errorf(api.Busy, "the update to %s is still in progress on node %s", r.Version, node).
			WithHint("`lunarctl update status` shows its progress")
	}
	return nil
}

// Cancel ends an update. A reboot that has begun continues.
func Cancel(r records.Rollout) (records.Rollout, error) {
	if r.ID == "" || r.State == Finished {
		return r, api.Errorf(api.NotFound, "there is no update to cancel")
	}
	if r.State == Running {
		r.Reason = ""
	}
	r.State = Canceled
	return dismissProxy(r), nil
}

// Resume continues an update with new time limits.
func Resume(r records.Rollout) (records.Rollout, error) {
	if r.ID == "" || r.State == Finished {
		return r, api.Errorf(api.NotFound, "there is no update to resume").
			WithHint("`lunarctl update start FILE` starts an update")
	}
	if r.State == Canceled && r.AllowUnsigned { // tokens may resume, but only root may approve an unsigned bundle
		return r, api.Errorf(api.Refused, "an update with --allow-unsigned cannot be resumed after a cancellation").
			WithHint("start the update again as root on a node")
	}
	if r.State != Running {
		r.State = Running
		r.Reason = ""
		r.Progress++
	}
	return r, nil
}

// Recheck stops a finished update if a member lacks its version, so that a resumption updates that member.
// before is the update's previous state. versions has every member, with "" for an unknown version.
func Recheck(r records.Rollout, before string, versions map[string]string) records.Rollout {
	r.Nodes = slices.Clone(r.Nodes)
	for _, name := range slices.Sorted(maps.Keys(versions)) {
		version := versions[name]
		if version == r.Version {
			continue
		}
		if i := slices.IndexFunc(r.Nodes, func(n records.RolloutNode) bool { return n.Name == name }); i >= 0 {
			r.Nodes[i].Step = Pending
		} else {
			r.Nodes = append(r.Nodes, records.RolloutNode{Name: name, From: version, Step: Pending})
		}
		r.Reason = fmt.Sprintf("node %s runs %s instead of %s", name, cmp.Or(version, "an unknown version"), r.Version)
		r.State = Stopped
		if before == Canceled {
			r.State = Canceled
		}
	}
	return r
}
