package mirror

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

const (
	// progressInterval is how often the progress of a resync is published. Each time takes a database write.
	progressInterval = 2 * time.Second
	// maxRejections is how many connections in a row DRBD may drop before that is reported. The first follows each
	// split brain.
	maxRejections = 3
)

// reporter turns a series of observations into the status of a copy.
type reporter struct {
	lastError  string
	rejections int // connections that were begun since the last one was established
	current    string

	resyncSize   int64 // the most that the running resync has had left
	lastProgress time.Time
	last         elections.CopyStatus
}

// isRejected reports whether DRBD keeps dropping the connection in its handshake.
func (r *reporter) isRejected() bool { return r.rejections > maxRejections }

// status returns the status of a copy, after the step done. diskProblem explains a missing disk.
func (r *reporter) status(f *copyFacts, done action, diskProblem string, now time.Time) elections.CopyStatus {
	switch {
	case f.state.Connection.Established():
		r.rejections = 0
	case done == actionConnect || done == actionYield:
		r.rejections++
	}
	s := elections.CopyStatus{
		Promotable: f.isComplete(), Connected: f.connected(),
		Failed: !f.state.Configured || f.state.Disk == drbd.Diskless || f.state.Disk == drbd.Failed,
	}
	s.Resyncing = s.Connected && f.state.Disk == drbd.Inconsistent && f.state.PeerDisk == drbd.UpToDate
	switch {
	case s.Failed:
		s.Problem = cmp.Or(diskProblem, "its disk has returned an I/O error")
	case r.isRejected():
		s.Problem = "DRBD rejects the connection to the other copy; the kernel log has the cause"
	case !s.Connected:
		s.Problem = r.lastError
	}
	r.addProgress(&s, f.state, now)
	r.last = s
	return s
}

func (r *reporter) addProgress(s *elections.CopyStatus, state drbd.State, now time.Time) {
	if !s.Resyncing {
		r.resyncSize = 0
		return
	}
	r.resyncSize = max(r.resyncSize, state.OutOfSync, 1)
	if r.last.Resyncing && now.Sub(r.lastProgress) < progressInterval {
		s.Percent = r.last.Percent
		s.Remaining = r.last.Remaining
		s.Rate = r.last.Rate
		return
	}
	r.lastProgress = now
	s.Percent = int(100 * (r.resyncSize - state.OutOfSync) / r.resyncSize)
	s.Remaining = state.OutOfSync
	s.Rate = state.ResyncRate
}

// report logs the outcome of a step, and publishes the status. The caller holds the keeper's turn.
func (k *Keeper) report(ctx context.Context, done action, failure error) {
	k.logStep(done, failure)
	f, err := k.protocol.observe(k.record())
	if err != nil {
		return
	}
	var status *elections.CopyStatus
	if f.record.Copy(f.self) != nil {
		status = new(k.reporter.status(f, done, k.disk.problem, time.Now()))
		status.WriteCache = !status.Failed && k.resource.CachesWrites()
	}
	was := k.status.Swap(status)
	if (was == nil) != (status == nil) || was != nil && *was != *status {
		k.hooks.Changed()
	}
	k.recordChange(ctx, f)
}

func (k *Keeper) logStep(done action, failure error) {
	text := ""
	if failure != nil {
		text = failure.Error()
	}
	switch {
	case text != "" && text != k.reporter.lastError:
		k.log.Warn("cannot maintain this node's copy of the mirror; retrying", "error", text)
	case text == "" && done != actionNone && !k.reporter.isRejected():
		k.log.Info("mirror", "action", string(done))
	}
	k.reporter.lastError = text
}

// recordChange lets the primary write each change of the current copies to the cluster's log.
func (k *Keeper) recordChange(ctx context.Context, f *copyFacts) {
	was := k.reporter.current
	k.reporter.current = strings.Join(f.record.Current, " and ")
	if was == "" || was == k.reporter.current || f.state.Role != drbd.Primary {
		return
	}
	name := k.hooks.Name()
	text := fmt.Sprintf("volume %s has current copies on nodes %s", name, k.reporter.current)
	switch len(f.record.Current) {
	case 0:
		text = fmt.Sprintf("it is unknown which copy of volume %s is current: its disk on node %s has failed", name, f.self)
	case 1:
		text = fmt.Sprintf("volume %s has only one current copy, on node %s", name, k.reporter.current)
	}
	k.host.Events.RecordAsync(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
}
