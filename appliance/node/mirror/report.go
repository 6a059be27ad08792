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
	replacing     records.MirrorCopy // the copy that had a replacement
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
	var replacement *elections.LegStatus
	if k.term != nil && k.term.serving {
		legs, replacement = k.describeLegs(&m)
	}
	if status != nil {
		status.Waiting = waiting
		status.Legs = legs
		status.ReplacementLeg = replacement
		status.HandOver = k.wantsHandOver(&m, legs)
		if status.Problem == "" && isUnconverted(&m, k.host.Node) {
			status.Problem = waiting // Until 0.10: nodes of 0.8 do not show Waiting.
		}
	}
	if was := k.status.Swap(status); !reflect.DeepEqual(was, status) {
		k.hooks.Changed()
	}
	k.recordChange(ctx, &m, legs)
	k.recordReplacement(ctx, &m, legs != nil)
}

// describeCopy returns the status of this node's copy, or nil if there is none or its disk is being searched for.
func (k *Keeper) describeCopy(m *records.Mirror) *elections.CopyStatus {
	own := m.Copy(k.host.Node)
	if own == nil {
		isServed := func(d *localDisk) bool {
			status := d.describe()
			return status != nil && status.Serving
		}
		if slices.ContainsFunc(k.disks.all(), isServed) { // the next command may reuse the disk
			return &elections.CopyStatus{}
		}
		return nil
	}
	disk := k.disks.get(own.ID()).describe()
	if disk == nil {
		return nil
	}
	status := &elections.CopyStatus{DiskStatus: *disk}
	status.Serving = disk.Serving && !isUnconverted(m, own.Node)
	status.Promotable = status.Serving && m.IsCurrent(own.Node)
	if m.Replacement.Node == own.Node {
		status.Replacement = k.disks.get(m.Replacement.ID()).describe()
	}
	return status
}

// describeLegs returns the coordinator's view of the copies, and of the replacement if there is one.
func (k *Keeper) describeLegs(m *records.Mirror) (legs map[string]elections.LegStatus, replacement *elections.LegStatus) {
	all := k.term.gates.status()
	legs = map[string]elections.LegStatus{}
	for _, c := range m.Copies {
		legs[c.Node] = k.describeLeg(c, m.IsCurrent(c.Node), all)
	}
	if m.IsReplacing() {
		replacement = new(k.describeLeg(m.Replacement, false, all))
		if node := k.awaitedCopy(m); node != "" && !replacement.Failed {
			replacement.Problem = "it waits for the resync of the copy on node " + node
		}
	}
	return legs, replacement
}

func (k *Keeper) describeLeg(c records.MirrorCopy, isCurrent bool, all []gate.Status) (leg elections.LegStatus) {
	t := k.term
	switch s, hasLeg := statusOf(all, c.ID()); {
	case !hasLeg && isCurrent: // the record is outdated, or the term is ending
	case !hasLeg:
		f := t.gates.failureOf(c)
		leg = elections.LegStatus{Problem: f.problem, Failed: f.isDisk}
	case s.State != machine.Working:
		leg.Problem, leg.Failed = explainGate(s, c.Node == k.host.Node)
	case isCurrent:
		leg.Connected = true
		t.gates.failureOf(c).problem = ""
	case t.abandoned != nil:
		leg.Problem = t.abandoned.Error()
		leg.Abandoned = true
	default:
		leg = k.describeResync()
	}
	return leg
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

// recordReplacement lets the coordinator write the end of a replacement to the cluster's log.
func (k *Keeper) recordReplacement(ctx context.Context, m *records.Mirror, coordinates bool) {
	old := k.reporter.replacing
	k.reporter.replacing = records.MirrorCopy{}
	if c := m.Copy(m.Replacement.Node); c != nil {
		k.reporter.replacing = *c
	}
	if now := m.Copy(old.Node); coordinates && now != nil && now.DiskID != old.DiskID {
		name := k.hooks.Name()
		text := fmt.Sprintf("disk %s (%s) of node %s is no longer used by volume %s: %s has replaced it",
			old.Device, old.WWID, old.Node, name, now.Device)
		k.host.Events.RecordAsync(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
	}
}
