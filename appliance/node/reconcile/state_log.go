package reconcile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/volume"
)

// stateLogger remembers the last logged state of each volume, so that only changes become events.
// The zero value is ready to use.
type stateLogger struct {
	mu   sync.Mutex // guards last
	last map[string]loggedState
}

// loggedState describes how this node reaches a volume.
type loggedState struct {
	state     api.State
	reason    string
	direct    bool // the node can read and write the LUN itself
	pauseSeen bool // the last poll saw a pause and did not log it, since most are brief
}

// logState records a change of a volume's state. att is nil if the volume is off line here.
func (mon *Monitor) logState(ctx context.Context, v *volumes.Volume, att *volumes.Attachment, offlineReason string) {
	now, epoch := loggedState{state: api.StateAbsent, reason: offlineReason}, uint64(0)
	if att == nil && offlineReason == "" {
		return // no attempt to attach it has ended yet
	}
	var reason api.StateReason
	if att != nil {
		now.state, reason = att.State()
		now.reason = reason.ReasonText()
		s := att.IO.Status()
		epoch, now.direct = s.Epoch, s.Reason&(volume.NoDiskConnectivity|volume.IncompatibleVolumeFilter) == 0
	}
	if now.state == api.Direct && epoch == 0 {
		return // it is attached, and about to wait for its first coordinator
	}
	before, first, ok := mon.logged.update(v.ID, now)
	if !ok {
		return
	}
	name := v.Name()
	record := mon.deps.Events.RecordAsync
	if !mon.burst.admit(time.Now(), name, string(now.state)) {
		record = mon.deps.Events.LogOnly
	}
	event := records.Event{Volume: name, Epoch: epoch, Reason: now.reason}
	if first && att != nil || !first && before.direct != now.direct {
		event.Kind = "volume.direct-io"
		can := map[bool]string{true: "can", false: "cannot"}[now.direct]
		event.Text = fmt.Sprintf("node %s %s use direct I/O for volume %s%s", mon.deps.Node, can, name,
			deviceSuffix(att))
		record(ctx, event)
	}
	event.Kind = "volume.state"
	event.Severity = stateSeverities[now.state]
	event.Text = fmt.Sprintf("volume %s is %s on node %s%s", name, now.state, mon.deps.Node, reasonSuffix(now.reason))
	if !first {
		event.Text += fmt.Sprintf("; it was %s%s", before.state, reasonSuffix(before.reason))
	}
	for _, cause := range reason.Causes {
		event.Text += "; " + cause.What
	}
	record(ctx, event)
}

var stateSeverities = map[api.State]string{
	api.StateAbsent: records.SeverityError,
	api.Redirected:  records.SeverityWarning,
	api.Paused:      records.SeverityWarning,
}

func deviceSuffix(att *volumes.Attachment) string {
	if att == nil {
		return ""
	}
	return ", by " + att.Device.Path
}

func reasonSuffix(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// update stores a volume's state and reports whether it has changed. A pause counts only when two
// polls in a row see it.
func (l *stateLogger) update(volumeID string, now loggedState) (before loggedState, first, changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	before, known := l.last[volumeID]
	pauseSeen := before.pauseSeen
	before.pauseSeen = false
	if known && before == now {
		l.last[volumeID] = before
		return before, false, false
	}
	if l.last == nil {
		l.last = map[string]loggedState{}
	}
	if now.state == api.Paused && !pauseSeen {
		before.pauseSeen = true
		if known {
			l.last[volumeID] = before
		}
		return before, false, false
	}
	l.last[volumeID] = now
	return before, !known, true
}

// retain forgets the volumes that are not in all.
func (l *stateLogger) retain(all []*volumes.Volume) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.last, func(id string, _ loggedState) bool {
		return !slices.ContainsFunc(all, func(v *volumes.Volume) bool { return v.ID == id })
	})
}

// logStates records the state changes of all volumes.
func (mon *Monitor) logStates(ctx context.Context) {
	all := mon.deps.Volumes.All()
	mon.logged.retain(all)
	for _, v := range all {
		v.TryInspect(func(att *volumes.Attachment, reason string) { mon.logState(ctx, v, att, reason) })
	}
	if summary := mon.burst.finish(time.Now()); summary != "" {
		mon.deps.Events.RecordAsync(ctx, records.Event{Kind: "volume.state",
			Text: fmt.Sprintf("more volumes have changed their state on node %s, and are now %s", mon.deps.Node,
				summary)})
	}
}
