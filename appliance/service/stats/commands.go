package stats

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/export"
	"lunar/datapath/trace"
)

// commandCounters accumulates the tracer's counts across scrapes, because a metric counter must
// never fall.
type commandCounters struct {
	incomplete atomic.Uint64

	mu         sync.Mutex   // guards what follows, and serializes scrapes
	watch      *trace.Watch // nil until the first scrape
	operations [trace.NumOps]api.Histogram
	stages     [trace.NumStages]api.Histogram
	luns       seriesSet[export.LUNKey]
	initiators seriesSet[string]
}

// IncompleteScrapes counts the scrapes that had more LUNs or initiators than metrics.MaxLUNSeries.
func (col *Collector) IncompleteScrapes() uint64 { return col.commands.incomplete.Load() }

// commandStats returns the command metrics. It returns nil if commands are not timed, or if the
// lanes do not answer before ctx ends. existing has the present LUNs and initiators.
func (col *Collector) commandStats(ctx context.Context, existing *metrics.Stats) *metrics.CommandStats {
	if col.deps.Tracing == nil || !col.deps.Tracing.commands.Enabled() {
		return nil
	}
	cc := &col.commands
	cc.mu.Lock()
	defer cc.mu.Unlock()
	if cc.watch == nil {
		w, err := col.deps.Tracing.commands.Watch(ctx)
		if err != nil {
			return nil
		}
		cc.watch = w
		cc.makeSeries()
	}
	seen, err := cc.watch.Take(ctx)
	if err != nil {
		return nil
	}
	for k, c := range seen.Counts {
		cc.add(k, c)
	}
	cc.prune(existing, time.Now())
	return cc.snapshot(seen.Slow)
}

func (cc *commandCounters) makeSeries() {
	cc.luns = seriesSet[export.LUNKey]{}
	cc.initiators = seriesSet[string]{}
}

func (cc *commandCounters) add(k trace.Key, c *trace.Counts) {
	for i := range c.Stages {
		addTimes(&cc.stages[i], &c.Stages[i])
	}
	for i := range c.Ops {
		o := &c.Ops[i]
		count := o.Times.Count()
		if count == 0 {
			continue
		}
		addTimes(&cc.operations[i], &o.Times)
		cc.luns.add(export.LUNKey{Target: strings.ToLower(k.Target), LUN: k.LUN}, i, count, o.Bytes)
		cc.initiators.add(k.Initiator, i, count, o.Bytes)
	}
}

// prune forgets the series of LUNs that are no longer mapped, and of initiators without a session.
func (cc *commandCounters) prune(existing *metrics.Stats, now time.Time) {
	luns := make(map[export.LUNKey]bool, len(existing.EachLUN))
	for _, l := range existing.EachLUN {
		luns[export.LUNKey{Target: l.Target, LUN: l.Number}] = true
	}
	cc.luns.prune(luns, func(a, b export.LUNKey) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.LUN, b.LUN))
	}, now)
	initiators := map[string]bool{}
	for _, i := range existing.Initiators {
		initiators[i.Initiator] = true
	}
	cc.initiators.prune(initiators, strings.Compare, now)
	if max(len(luns), len(initiators)) > metrics.MaxLUNSeries {
		cc.incomplete.Add(1)
	}
}

func addTimes(h *api.Histogram, more *trace.Histogram) {
	one := histogram(more)
	h.Add(&one)
}

func (cc *commandCounters) snapshot(slow []trace.SlowCommand) *metrics.CommandStats {
	out := &metrics.CommandStats{}
	for i := range cc.operations {
		o := metrics.OperationStats{Operation: trace.Op(i).String(), Times: cc.operations[i]}
		for j := range slow {
			if s := &slow[j]; s.Op() == trace.Op(i) {
				o.Slow = append(o.Slow, metrics.SlowCommand{Target: s.Key.Target, LUN: s.Key.LUN,
					Initiator: s.Key.Initiator, Took: s.Took, At: s.Received})
			}
		}
		out.Operations = append(out.Operations, o)
	}
	for i := range cc.stages {
		out.Stages = append(out.Stages, metrics.StageStats{Stage: trace.Stage(i).String(), Times: cc.stages[i]})
	}
	cc.luns.each(func(k export.LUNKey, operation string, commands, bytes uint64) {
		out.LUNs = append(out.LUNs, metrics.LUNCommands{
			Target: k.Target, LUN: k.LUN, Operation: operation, Commands: commands, Bytes: bytes,
		})
	})
	cc.initiators.each(func(initiator, operation string, commands, bytes uint64) {
		out.Initiators = append(out.Initiators, metrics.InitiatorCommands{
			Initiator: initiator, Operation: operation, Commands: commands, Bytes: bytes,
		})
	})
	slices.SortFunc(out.LUNs, func(a, b metrics.LUNCommands) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.LUN, b.LUN))
	})
	return out
}
