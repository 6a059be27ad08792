package mirror

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/datapath/gate"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

const (
	// progressInterval is how often the progress of a resync is published. Each time takes a database write.
	progressInterval = 2 * time.Second
	// handOverDelay is how long a node coordinates without a working copy. It separates the pause of the handover from
	// that of the failure, and gives a disk time to return.
	handOverDelay = 10 * time.Second
)

// reporter holds what the last report has seen.
type reporter struct {
	lastError     string
	current       []string
	progress      elections.LegStatus
	progressAt    time.Time
	disklessSince time.Time
}

// report logs the outcome of a step, and publishes the status. The caller holds the keeper's turn.
func (k *Keeper) report(ctx context.Context, waiting string, failure error) {
	k.logFailure(failure)
	m := k.record()
	status := k.describeCopy(&m)
	var legs map[string]elections.LegStatus
	if k.term != nil && k.term.serving {
		legs = k.describeLegs(&m)
	}
	if status != nil {
		status.Waiting = waiting
		status.Legs = legs
		status.HandOver = k.wantsHandOver(&m, legs)
		if status.Problem == "" && isUnconverted(&m, k.host.Node) {
			status.Problem = waiting // Until 0.10: nodes of 0.8 do not show Waiting.
		}
	}
	if was := k.status.Swap(status); !reflect.DeepEqual(was, status) {
		k.hooks.Changed()
	}
	k.recordChange(ctx, &m, legs)
}

// describeCopy returns the status of this node's copy, or nil if there is none or its disk is being searched for.
func (k *Keeper) describeCopy(m *records.Mirror) *elections.CopyStatus {
	own := m.Copy(k.host.Node)
	if own == nil {
		if last := k.disk.state.Load(); last != nil && last.serving { // the next command may reuse the disk
			return &elections.CopyStatus{}
		}
		return nil
	}
	disk, known := k.disk.describe(own.DiskID)
	if !known {
		return nil
	}
	serving := disk.serving && disk.problem == "" && !isUnconverted(m, own.Node)
	status := &elections.CopyStatus{Serving: serving, Promotable: serving && m.IsCurrent(own.Node)}
	status.Failed = disk.problem != ""
	status.Problem = disk.problem
	return status
}

// describeLegs returns the coordinator's view of the copies.
func (k *Keeper) describeLegs(m *records.Mirror) map[string]elections.LegStatus {
	t := k.term
	all := t.gates.status()
	legs := map[string]elections.LegStatus{}
	for _, c := range m.Copies {
		var leg elections.LegStatus
		switch s, hasLeg := statusOf(all, c.Node); {
		case !hasLeg && m.IsCurrent(c.Node): // the record is outdated, or the term is ending
		case !hasLeg:
			f := t.gates.failureOf(c)
			leg = elections.LegStatus{Problem: f.problem, Failed: f.isDisk}
		case s.State != machine.Working:
			leg.Problem, leg.Failed = explainGate(s, c.Node == k.host.Node)
		case m.IsCurrent(c.Node):
			leg.Connected = true
			t.gates.failureOf(c).problem = ""
		case t.abandoned != nil:
			leg.Problem = t.abandoned.Error()
			leg.Abandoned = true
		default:
			leg = k.describeResync()
		}
		legs[c.Node] = leg
	}
	return legs
}

func (k *Keeper) describeResync() elections.LegStatus {
	r := &k.reporter
	if time.Since(r.progressAt) < progressInterval {
		return r.progress
	}
	r.progressAt = time.Now()
	r.progress = elections.LegStatus{Connected: true, Resyncing: true}
	array, err := k.term.array.Status()
	if err == nil && (array.Action == md.Recovering || array.Action == md.Resyncing) {
		r.progress.Percent = int(100 * array.Position / array.Size)
		r.progress.Remaining = array.Size - array.Position
		r.progress.Rate = array.Speed
	}
	return r.progress
}

// explainGate says why a gate has failed, and whether the disk is known to be at fault.
func explainGate(s gate.Status, isLocal bool) (problem string, isDisk bool) {
	switch s.Cause {
	case machine.RequestFailed, machine.FailedByMD:
		return "its disk has returned an I/O error", true
	case machine.TooManyBad:
		return "too many sectors of its disk are unreadable", true
	case machine.TimedOut:
		if isLocal {
			return "its disk does not answer", true
		}
		return "its disk or its node does not answer", false
	case machine.SessionBroken:
		return "the connection to it has broken", false
	default:
		return "", false
	}
}

func (k *Keeper) wantsHandOver(m *records.Mirror, legs map[string]elections.LegStatus) bool {
	r := &k.reporter
	if legs == nil || m.IsCurrent(k.host.Node) || legs[k.host.Node].Resyncing {
		r.disklessSince = time.Time{}
		return false
	}
	if r.disklessSince.IsZero() {
		r.disklessSince = time.Now()
	}
	return time.Since(r.disklessSince) >= handOverDelay
}

func (k *Keeper) logFailure(failure error) {
	text := ""
	if failure != nil && !errors.Is(failure, errNotReady) {
		text = failure.Error()
	}
	if text != "" && text != k.reporter.lastError {
		k.log.Warn("cannot maintain the mirror; retrying", "error", text)
	}
	k.reporter.lastError = text
}

// recordChange lets the coordinator write each change of the current copies to the cluster's log.
func (k *Keeper) recordChange(ctx context.Context, m *records.Mirror, legs map[string]elections.LegStatus) {
	was := k.reporter.current
	k.reporter.current = m.Current
	if len(was) == 0 || len(m.Current) == 0 || slices.Equal(was, m.Current) || legs == nil {
		return
	}
	name := k.hooks.Name()
	text := fmt.Sprintf("volume %s has current copies on nodes %s", name, strings.Join(m.Current, " and "))
	if len(m.Current) == 1 {
		text = fmt.Sprintf("volume %s has only one current copy, on node %s", name, m.Current[0])
	}
	for _, node := range was {
		if problem := legs[node].Problem; problem != "" && !m.IsCurrent(node) {
			text += fmt.Sprintf("; the copy on node %s was dropped, because %s", node, problem)
		}
	}
	k.host.Events.RecordAsync(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
}
