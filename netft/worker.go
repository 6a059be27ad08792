package netft

import (
	"context"
	"time"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/detector"
	"lunar/netft/heartbeat"
	"lunar/netft/network"
)

// maxWaiting bounds the verdicts queued for the worker. The oldest are dropped first.
const maxWaiting = 4096

// run is the worker. It handles changes and verdicts one at a time, and retries failed steps.
func (f *Fabric) run(ctx context.Context) {
	defer close(f.done)
	var retry <-chan time.Time // nil: nothing has to be tried again
	wait := minRetryDelay
	for {
		again := false
		select {
		case <-ctx.Done():
			return
		case <-f.wakeup:
		case <-retry:
			again = true
		}
		switch {
		case f.step(ctx, again):
			retry, wait = nil, minRetryDelay
		case retry == nil || again:
			retry, wait = time.After(wait), min(2*wait, maxRetryDelay)
		}
	}
}

// step applies changes, updates the routes and reports verdicts. It returns false if a retry is
// needed; again is set on such a retry.
func (f *Fabric) step(ctx context.Context, again bool) bool {
	ok := f.updatePlan(again)
	verdicts := f.takeVerdicts()
	if !f.reroute() {
		ok = false
	}
	f.reportVerdicts(ctx, append(verdicts, f.blackHoleVerdicts()...))
	return ok
}

// updatePlan rebuilds the networks and heartbeat paths if the interfaces, peers or settings have
// changed. It reports whether the whole plan is in effect.
func (f *Fabric) updatePlan(again bool) bool {
	f.mu.Lock()
	changed := f.changed
	if !changed && (!again || !f.planIncomplete) {
		f.mu.Unlock()
		return !f.planIncomplete
	}
	f.changed = false
	nodes := []network.Node{{Number: f.o.Number, Name: f.o.Name, Interfaces: f.own}}
	peers := f.peers
	for _, p := range peers {
		nodes = append(nodes, network.Node{Number: p.Number, Name: p.Name, Interfaces: p.Interfaces})
	}
	settings, last := f.settings, f.plan
	f.mu.Unlock()

	view := network.Group(nodes, settings)
	p := makePlan(f.o.Number, view.Networks, peers)
	f.mu.Lock()
	f.view, f.plan = view, p
	f.mu.Unlock()
	f.logNewWarnings(last.warnings, p.warnings)
	err := f.heartbeats.Set(p.interfaces, p.targets)
	f.planIncomplete = err != nil
	f.warnOnce("heartbeats do not go over all paths", err)
	f.watch(peers, p)
	for _, id := range newlyDown(last, p) {
		f.heartbeats.AnnounceCarrierLoss(id)
	}
	if changed && f.o.Changed != nil {
		f.o.Changed()
	}
	return err == nil
}

// warnOnce logs err unless it was the last one logged for this message. A nil err resets that.
func (f *Fabric) warnOnce(what string, err error) {
	if err == nil {
		delete(f.loggedErrors, what)
		return
	}
	if f.loggedErrors[what] != err.Error() {
		f.loggedErrors[what] = err.Error()
		f.log.Warn(what, "error", err)
	}
}

func (f *Fabric) logNewWarnings(before, now []string) {
	known := map[string]bool{}
	for _, m := range before {
		known[m] = true
	}
	for _, m := range now {
		if !known[m] {
			f.log.Warn(m)
		}
	}
}

func (f *Fabric) watch(peers []Peer, p heartbeatPlan) {
	numbers := make([]uint16, 0, len(peers))
	for _, peer := range peers {
		numbers = append(numbers, peer.Number)
	}
	f.detectorMu.Lock()
	defer f.detectorMu.Unlock()
	f.detector.Watch(heartbeat.Now(), numbers, p.watched)
}

// judge runs the detector on the heartbeat thread and queues its verdicts for the worker.
func (f *Fabric) judge(t detector.Tick, stamps []kernel.Stamp) {
	if f.o.onTick != nil {
		f.o.onTick(t)
	}
	f.detectorMu.Lock()
	defer f.detectorMu.Unlock()
	f.stamps = f.stamps[:0]
	for i := range stamps {
		f.stamps = append(f.stamps, heartbeat.DetectorStamp(&stamps[i]))
	}
	verdicts := f.detector.Judge(t, f.stamps)
	if len(verdicts) == 0 {
		return
	}
	f.waiting = append(f.waiting, verdicts...)
	if over := len(f.waiting) - maxWaiting; over > 0 {
		f.waiting = f.waiting[over:]
		f.lost += over
	}
	f.wake()
}

func (f *Fabric) takeVerdicts() []detector.Verdict {
	f.detectorMu.Lock()
	verdicts, lost := f.waiting, f.lost
	f.waiting, f.lost = nil, 0
	f.detectorMu.Unlock()
	if lost > 0 {
		f.log.Error("heartbeat state changes arrived faster than they were processed; dropped the oldest",
			"count", lost)
	}
	return verdicts
}
