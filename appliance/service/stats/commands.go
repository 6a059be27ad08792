package stats

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/internal/metrics"
	"lunar/datapath/trace"
)

// commandCounters accumulates the tracer's counts across scrapes, because a metric counter must
// never fall.
type commandCounters struct {
	mu         sync.Mutex   // guards what follows, and serializes scrapes
	watch      *trace.Watch // nil until the first scrape
	operations [trace.NumOps]api.Histogram
	stages     [trace.NumStages]api.Histogram
	luns       map[lunOp]*[2]uint64 // commands and bytes
	initiators map[initiatorOp]*[2]uint64
}

type lunOp struct {
	target string
	lun    uint16
	op     trace.Op
}

type initiatorOp struct {
	initiator string
	op        trace.Op
}

// commandStats returns the command metrics. It returns nil if commands are not timed, or if the
// lanes do not answer before ctx ends.
func (col *Collector) commandStats(ctx context.Context) *metrics.CommandStats {
	if col.tracing == nil || !col.tracing.commands.Enabled() {
		return nil
	}
	cc := &col.commands
	cc.mu.Lock()
	defer cc.mu.Unlock()
	if cc.watch == nil {
		w, err := col.tracing.commands.Watch(ctx)
		if err != nil {
			return nil
		}
		cc.watch, cc.luns, cc.initiators = w, map[lunOp]*[2]uint64{}, map[initiatorOp]*[2]uint64{}
	}
	seen, err := cc.watch.Take(ctx)
	if err != nil {
		return nil
	}
	for k, c := range seen.Counts {
		cc.add(k, c)
	}
	return cc.snapshot(seen.Slow)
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
		addToSeries(cc.luns, lunOp{k.Target, k.LUN, trace.Op(i)}, count, o.Bytes)
		addToSeries(cc.initiators, initiatorOp{k.Initiator, trace.Op(i)}, count, o.Bytes)
	}
}

// addToSeries adds commands and bytes to series k. It drops a new series beyond
// metrics.MaxLUNSeries.
func addToSeries[K comparable](all map[K]*[2]uint64, k K, commands, bytes uint64) {
	one := all[k]
	if one == nil {
		if len(all) >= metrics.MaxLUNSeries {
			return
		}
		one = new([2]uint64)
		all[k] = one
	}
	one[0] += commands
	one[1] += bytes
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
	for k, v := range cc.luns {
		out.LUNs = append(out.LUNs, metrics.LUNCommands{Target: k.target, LUN: k.lun, Operation: k.op.String(), Commands: v[0], Bytes: v[1]})
	}
	for k, v := range cc.initiators {
		out.Initiators = append(out.Initiators, metrics.InitiatorCommands{Initiator: k.initiator,
			Operation: k.op.String(), Commands: v[0], Bytes: v[1]})
	}
	slices.SortFunc(out.LUNs, func(a, b metrics.LUNCommands) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.LUN, b.LUN))
	})
	return out
}
