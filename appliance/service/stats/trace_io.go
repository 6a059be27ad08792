package stats

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/bpf/iotrace"
	"lunar/datapath/trace"
	"lunar/iscsi/scsi"
)

// The sources of a stage's times.
const (
	fromLunard = "lunard"
	fromKernel = "kernel"
)

var emptyHistogram = &iotrace.Histogram{}

// traceReader produces the reports of one TraceIO call.
type traceReader struct {
	prof  *Profiler
	query api.TraceQuery
	watch *trace.Watch
	ring  *iotrace.RingTrace // nil if the kernel does not time io_uring
	notes []string

	began   time.Time
	devices map[uint64]iotrace.DeviceTimes
	peers   map[string]api.Histogram
	rings   [3]iotrace.Histogram
}

// TraceIO calls fn each q.Interval, until q.For has passed, ctx ends or fn fails.
func (prof *Profiler) TraceIO(ctx context.Context, q api.TraceQuery, fn func(api.TraceIO) error) error {
	if q.Volume != "" {
		if _, err := prof.deps.Volumes.ByName(q.Volume); err != nil {
			return err
		}
	}
	tr, err := prof.openTraceReader(ctx, q)
	if err != nil {
		return operation.APIError(err)
	}
	defer tr.close()
	tick := time.NewTicker(q.Interval)
	defer tick.Stop()
	var over <-chan time.Time
	if q.For > 0 {
		timer := time.NewTimer(q.For)
		defer timer.Stop()
		over = timer.C
	}
	for last := false; !last; {
		select {
		case <-ctx.Done():
			return nil
		case <-prof.deps.Shutdown.Begun():
			return nil
		case <-over:
			last = true
		case <-tick.C:
		}
		report, err := tr.report(ctx)
		if err != nil {
			return operation.APIError(err)
		}
		if err := fn(report); err != nil {
			return err
		}
	}
	return nil
}

func (prof *Profiler) openTraceReader(ctx context.Context, q api.TraceQuery) (tr *traceReader, err error) {
	tr = &traceReader{prof: prof, query: q, notes: prof.traceNotes()}
	if tr.ring, err = prof.deps.Tracing.kernel.Ring(); err != nil && len(prof.deps.Tracing.kernel.Missing()) == 0 {
		tr.notes = append(tr.notes, fmt.Sprintf("node %s cannot measure io_uring latency: %v", prof.deps.Node, err))
	}
	if tr.watch, err = prof.deps.Tracing.commands.Watch(ctx); err != nil {
		tr.close()
		return nil, err
	}
	tr.began = time.Now()
	_, tr.devices = tr.readDevices()
	tr.peers = prof.roundTrips()
	return tr, nil
}

func (tr *traceReader) close() {
	if tr.watch != nil {
		tr.watch.Close()
	}
	if tr.ring != nil {
		if err := tr.ring.Close(); err != nil {
			tr.prof.deps.Log.Warn("cannot unload the eBPF programs that time io_uring", "error", err)
		}
	}
}

// report returns the I/O since the previous report.
func (tr *traceReader) report(ctx context.Context) (api.TraceIO, error) {
	seen, err := tr.watch.Take(ctx)
	if err != nil {
		return api.TraceIO{}, err
	}
	now := time.Now()
	out := api.TraceIO{Node: tr.prof.deps.Node, Time: now, Window: now.Sub(tr.began), Notes: slices.Clone(tr.notes),
		Rows: []api.TraceRow{}, Slow: []api.SlowCommand{}}
	tr.began = now
	exports := tr.prof.deps.Exports.LUNImages()
	var sum [trace.NumStages]trace.Histogram
	for key, counts := range seen.Counts {
		e := exports.Of(key)
		if !tr.matches(key, e) {
			continue
		}
		for i := range sum {
			sum[i].Add(&counts.Stages[i])
		}
		out.Rows = append(out.Rows, traceRows(key, e, counts)...)
	}
	for i := range out.Rows {
		out.Total.Add(&out.Rows[i].Times)
	}
	if seen.Missed > 0 {
		out.Notes = append(out.Notes, fmt.Sprintf("%d commands were not timed: too many at a time", seen.Missed))
	}
	tr.keepBusiestRows(&out)
	for i := range sum {
		s := trace.Stage(i)
		out.Stages = append(out.Stages, api.Stage{Name: s.String(), Source: fromLunard, About: s.About(), Times: histogram(&sum[i])})
	}
	out.Stages = append(out.Stages, tr.kernelStages()...)
	tr.addSlowest(ctx, &out, seen.Slow, exports)
	return out, nil
}

// matches reports whether the query selects an initiator-LUN pair.
func (tr *traceReader) matches(k trace.Key, e export.LUNImage) bool {
	q := &tr.query
	return (q.Volume == "" || q.Volume == e.Volume) && (q.Target == "" || q.Target == k.Target) &&
		(q.LUN == nil || *q.LUN == k.LUN && k.Target != "")
}

func traceRows(k trace.Key, e export.LUNImage, c *trace.Counts) (out []api.TraceRow) {
	for op := range trace.NumOps {
		if h := histogram(&c.Ops[op].Times); h.Count > 0 {
			out = append(out, api.TraceRow{Target: k.Target, LUN: k.LUN, Image: e.Image,
				Initiator: k.Initiator, Operation: op.String(), Bytes: c.Ops[op].Bytes, Times: h})
		}
	}
	return out
}

func (tr *traceReader) keepBusiestRows(out *api.TraceIO) {
	out.Active = len(out.Rows)
	slices.SortFunc(out.Rows, func(a, b api.TraceRow) int {
		return cmp.Or(cmp.Compare(b.Times.Count, a.Times.Count), cmp.Compare(a.Target, b.Target), cmp.Compare(a.LUN, b.LUN),
			cmp.Compare(a.Initiator, b.Initiator), cmp.Compare(a.Operation, b.Operation))
	})
	out.Rows = out.Rows[:min(len(out.Rows), tr.query.Limit)]
}

// kernelStages returns the stages that the kernel timed since the previous report.
func (tr *traceReader) kernelStages() (out []api.Stage) {
	names, devices := tr.readDevices()
	for dev, now := range devices {
		before := tr.devices[dev]
		for op := range now.Times {
			if h := kernelHistogram(&now.Times[op], &before.Times[op]); h.Count > 0 && names[dev] != "" {
				out = append(out, api.Stage{Name: "block " + iotrace.Operation(op).String(),
					Source: fromKernel, Device: names[dev], Times: h,
					About: "block device request, from start to completion"})
			}
		}
	}
	tr.devices = devices
	if tr.ring != nil {
		if now, err := tr.ring.Times(); err == nil {
			for op := range now {
				if h := kernelHistogram(&now[op], &tr.rings[op]); h.Count > 0 {
					out = append(out, api.Stage{Name: "io_uring " + [...]string{"read", "write", "flush"}[op], Source: fromKernel, Times: h,
						About: "submitted to io_uring until completed, all I/O of lunard"})
				}
			}
			tr.rings = now
		}
	}
	peers := tr.prof.roundTrips()
	for initiator, h := range roundTripsSince(peers, tr.peers) {
		if h.Count > 0 {
			out = append(out, api.Stage{Name: "network", Source: fromKernel, Peer: initiator, Times: h,
				About: "round trip of the connection, smoothed by TCP"})
		}
	}
	tr.peers = peers
	slices.SortFunc(out, func(a, b api.Stage) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Device, b.Device), cmp.Compare(a.Peer, b.Peer))
	})
	return out
}

// readDevices returns the names of the devices that the query selects, and the times of all
// devices, both by device number.
func (tr *traceReader) readDevices() (map[uint64]string, map[uint64]iotrace.DeviceTimes) {
	names, err := tr.prof.watchDevices(tr.query.Volume)
	if err != nil {
		tr.prof.deps.Log.Debug("devices that the kernel does not time", "error", err)
	}
	all, err := tr.prof.deps.Tracing.kernel.Devices()
	if err != nil {
		tr.prof.deps.Log.Debug("times of devices", "error", err)
	}
	out := map[uint64]iotrace.DeviceTimes{}
	for _, d := range all {
		out[d.Device] = d
	}
	return names, out
}

// eventMargin is how long before and after a slow command an event is shown with it.
const eventMargin = time.Second

// maxEventsAround bounds the events of one command.
const maxEventsAround = 32

// addSlowest adds the slowest commands that the query selects, each with the cluster's events at
// that time.
func (tr *traceReader) addSlowest(ctx context.Context, out *api.TraceIO, slow []trace.SlowCommand, exports export.LUNImages) {
	for i := range slow {
		e := exports.Of(slow[i].Key)
		if len(out.Slow) < tr.query.Slowest && tr.matches(slow[i].Key, e) {
			out.Slow = append(out.Slow, slowCommand(&slow[i], e))
		}
	}
	if len(out.Slow) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, peers.Timeout)
	defer cancel()
	events, _, err := tr.prof.deps.DB.Events(ctx)
	if err != nil {
		out.Notes = append(out.Notes, fmt.Sprintf("the cluster's activity during this period is unknown: %v", err))
		return
	}
	for i := range out.Slow {
		e := exports[export.LUNKey{Target: out.Slow[i].Target, LUN: out.Slow[i].LUN}]
		out.Slow[i].Events = eventsAround(&out.Slow[i], events, e.Volume)
	}
}

// eventsAround returns the events within eventMargin of c, except those about other volumes.
func eventsAround(c *api.SlowCommand, logged []records.Event, volume string) []api.Event {
	from, to := c.Received.Add(-eventMargin), c.Received.Add(c.Took+eventMargin)
	out := []api.Event{}
	for i := range logged {
		e := &logged[i]
		if e.Time.After(from) && e.Time.Before(to) && (e.Volume == "" || e.Volume == volume) && len(out) < maxEventsAround {
			out = append(out, events.ToAPI(*e))
		}
	}
	slices.SortStableFunc(out, func(a, b api.Event) int { return a.Time.Compare(b.Time) })
	return out
}

// lunBlock is the block length of every LUN.
const lunBlock = 512

func slowCommand(s *trace.SlowCommand, e export.LUNImage) api.SlowCommand {
	out := api.SlowCommand{
		Received: s.Received, Took: s.Took, Target: s.Key.Target, LUN: s.Key.LUN, Image: e.Image, Initiator: s.Key.Initiator,
		Command: commandName(&s.CDB), Offset: s.Offset(lunBlock), Bytes: s.Bytes, Status: s.Status,
		Redirected: s.Redirected, Events: []api.Event{},
	}
	var at time.Duration
	for i, took := range s.Stages {
		if s.Passed[i] {
			out.Stages = append(out.Stages, api.SlowStage{Name: trace.Stage(i).String(), At: at, Took: took})
			at += took
		}
	}
	return out
}

func commandName(cdb *[16]byte) string {
	return cmp.Or(scsi.CommandName(cdb), fmt.Sprintf("command %02Xh", cdb[0]))
}
