package stats

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/export"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/trace"
	"lunar/iscsi"
)

// ProfilerDeps holds the arguments of NewProfiler.
type ProfilerDeps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Front      *iscsi.Server
	Tracing    *Tracing
	Shutdown   *operation.Shutdown
	Membership *lease.Manager
	Peers      *peers.Client
	Volumes    *volumes.Table
	Exports    *export.Table
}

// Profiler measures where I/O spends its time: `lunarctl top` and `lunarctl trace io`.
type Profiler struct {
	deps ProfilerDeps
}

// NewProfiler returns a Profiler. It starts no goroutine.
func NewProfiler(d ProfilerDeps) *Profiler {
	return &Profiler{deps: d}
}

// topCall takes an api.TopQuery, and measures a node's load.
var topCall = peers.Route[peers.Query, nodeLoad]{Method: http.MethodGet, Path: "/node/v1/top"}

// pairsPerRow is how many initiator-LUN pairs a node reports for each requested row. Further pairs
// count only in the totals of the node and its volumes.
const pairsPerRow = 4

// opTimes holds the bytes and latencies of one kind of command during a measurement.
type opTimes struct {
	Bytes uint64        `json:"bytes"`
	Times api.Histogram `json:"times"`
}

type timesByOp [trace.NumOps]opTimes

func (o *timesByOp) add(more *timesByOp) {
	for i := range o {
		o[i].Bytes += more[i].Bytes
		o[i].Times.Add(&more[i].Times)
	}
}

func (o *timesByOp) count() (n uint64) {
	for i := range o {
		n += o[i].Times.Count
	}
	return n
}

// topPair is the load of one initiator on one LUN.
type topPair struct {
	Initiator string    `json:"initiator"`
	Target    string    `json:"target"`
	LUN       uint16    `json:"lun"`
	Image     string    `json:"image"`
	Volume    string    `json:"volume"`
	Ops       timesByOp `json:"ops"`

	LimitWait time.Duration `json:"limitWaitNs,omitempty"` // of all its commands together
}

// nodeLoad is one node's contribution to an api.Top.
type nodeLoad struct {
	Node     string                   `json:"node"`
	Window   time.Duration            `json:"windowNs"`
	Sessions int                      `json:"sessions"`
	Trace    string                   `json:"trace"`
	Ops      timesByOp                `json:"ops"` // totals of the node
	Volumes  map[string]*topVolume    `json:"volumes"`
	Pairs    []topPair                `json:"pairs"` // the busiest first
	Omitted  int                      `json:"left"`  // number of pairs omitted
	RTT      map[string]api.Histogram `json:"rtt"`   // by initiator
	Notes    []string                 `json:"notes"`
}

type topVolume struct {
	Ops   timesByOp `json:"ops"`
	Split api.Split `json:"split"`
}

// Top measures the whole cluster for q.Window. All nodes measure at the same time.
func (prof *Profiler) Top(ctx context.Context, q api.TopQuery) (api.Top, error) {
	own := make(chan peers.Result[nodeLoad], 1)
	go func() {
		load, err := prof.measureLoad(ctx, q)
		own <- peers.Result[nodeLoad]{Value: load, Err: err}
	}()
	others := topCall.Within(q.Window+peers.Timeout).OnEach(ctx, prof.deps.Peers, prof.deps.Peers.All(),
		peers.Query(q.Values()))
	mine := <-own
	if mine.Err != nil {
		return api.Top{}, operation.APIError(mine.Err)
	}
	out := api.Top{Node: prof.deps.Node, Time: time.Now(), Window: q.Window}
	loads := []nodeLoad{mine.Value}
	for i := range others {
		switch h := &others[i]; {
		case h.Err == nil:
			loads = append(loads, h.Value)
		case prof.deps.Membership.HasSession(h.Peer.Name):
			prof.deps.Log.Debug("a node does not tell its I/O", "node", h.Peer.Name, "error", h.Err)
			out.Silent = append(out.Silent, h.Peer.Name)
		}
	}
	prof.mergeLoads(ctx, &out, loads, q)
	return out, nil
}

// RegisterPeerRoutes serves topCall.
func (prof *Profiler) RegisterPeerRoutes(mux *http.ServeMux) {
	topCall.Serve(prof.deps.Peers, mux, func(ctx context.Context, in peers.Query) (load nodeLoad, err error) {
		q, err := api.ParseTopQuery(url.Values(in))
		if err == nil {
			load, err = prof.measureLoad(ctx, q)
		}
		if err != nil {
			return load, api.Errorf(api.Unavailable, "node %s: %v", prof.deps.Node, err)
		}
		return load, nil
	})
}

// measureLoad measures this node's load for q.Window.
func (prof *Profiler) measureLoad(ctx context.Context, q api.TopQuery) (nodeLoad, error) {
	w, err := prof.deps.Tracing.commands.Watch(ctx)
	if err != nil {
		return nodeLoad{}, err
	}
	defer w.Close()
	began, split, peers := time.Now(), prof.splitCounts(), prof.roundTrips()
	timer := time.NewTimer(q.Window)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
		return nodeLoad{}, ctx.Err()
	case <-prof.deps.Shutdown.Begun(): // consoles poll constantly and would delay a stop
		return nodeLoad{}, operation.ErrStopping
	}
	seen, err := w.Take(ctx)
	if err != nil {
		return nodeLoad{}, err
	}
	out := nodeLoad{Node: prof.deps.Node, Window: time.Since(began), Sessions: len(prof.deps.Front.Sessions()),
		Trace: prof.deps.Tracing.status(), Notes: prof.traceNotes(),
		Volumes: map[string]*topVolume{}, RTT: roundTripsSince(prof.roundTrips(), peers)}
	for name, now := range prof.splitCounts() {
		out.Volumes[name] = &topVolume{Split: now.since(split[name], out.Window)}
	}
	out.fill(&seen, prof.deps.Exports.LUNImages(), q)
	return out, nil
}

// fill adds the tracer's counts to the totals, and keeps the busiest pairs.
func (s *nodeLoad) fill(seen *trace.Report, exports export.LUNImages, q api.TopQuery) {
	for key, counts := range seen.Counts {
		e := exports.Of(key)
		p := topPair{Initiator: key.Initiator, Target: key.Target, LUN: key.LUN, Image: e.Image, Volume: e.Volume}
		for i := range p.Ops {
			p.Ops[i] = opTimes{Bytes: counts.Ops[i].Bytes, Times: histogram(&counts.Ops[i].Times)}
		}
		p.LimitWait = time.Duration(counts.Stages[trace.Limit].Sum)
		s.Ops.add(&p.Ops)
		if v := s.Volumes[e.Volume]; v != nil {
			v.Ops.add(&p.Ops)
		}
		if key == (trace.Key{}) {
			s.Notes = append(s.Notes,
				fmt.Sprintf("node %s tracks at most %d pairs of initiator and LUN: the rest appear only in its totals",
					s.Node, trace.MaxSeries))
			continue
		}
		s.Pairs = append(s.Pairs, p)
	}
	if seen.Missed > 0 {
		s.Notes = append(s.Notes, fmt.Sprintf("node %s did not time %d commands: too many at a time", s.Node, seen.Missed))
	}
	slices.SortFunc(s.Pairs, func(a, b topPair) int { return compareLoad(&a.Ops, &b.Ops, q.Order) })
	if limit := q.Limit * pairsPerRow; len(s.Pairs) > limit {
		s.Omitted = len(s.Pairs) - limit
		s.Pairs = s.Pairs[:limit]
		s.Notes = append(s.Notes,
			fmt.Sprintf(
				"%d more pairs of initiator and LUN appear only in the totals of node %s and its volumes: see --limit",
				s.Omitted, s.Node))
	}
}

// compareLoad orders by the given criterion, highest first.
func compareLoad(a, b *timesByOp, by api.TopOrder) int {
	switch by {
	case api.ByBandwidth:
		return cmp.Compare(b.bytes(), a.bytes())
	case api.ByLatency:
		return cmp.Compare(b.all().Quantile(0.99), a.all().Quantile(0.99))
	}
	return cmp.Compare(b.count(), a.count())
}

func (o *timesByOp) bytes() (n uint64) {
	for i := range o {
		n += o[i].Bytes
	}
	return n
}

func (o *timesByOp) all() *api.Histogram {
	h := &api.Histogram{}
	for i := range o {
		h.Add(&o[i].Times)
	}
	return h
}

// rates converts counts gathered during window to rates per second.
func (o *timesByOp) rates(window time.Duration) api.Rates {
	return api.Rates{
		Read: flow(o[trace.Read].Bytes, &o[trace.Read].Times, window), Write: flow(o[trace.Write].Bytes, &o[trace.Write].Times, window),
		Other: flow(o[trace.Other].Bytes, &o[trace.Other].Times, window), All: flow(o.bytes(), o.all(), window),
	}
}

func flow(bytes uint64, h *api.Histogram, window time.Duration) api.Flow {
	seconds := window.Seconds()
	f := api.Flow{IOPS: float64(h.Count) / seconds, Bandwidth: float64(bytes) / seconds, P50: h.Quantile(0.5), P99: h.Quantile(0.99)}
	for i, n := range h.Buckets {
		if n > 0 {
			f.Max = api.BucketEnd(i)
		}
	}
	return f
}

// splitCounts returns the direct and redirected I/O counts by volume name.
func (prof *Profiler) splitCounts() map[string]splitCount {
	out := map[string]splitCount{}
	for _, v := range prof.deps.Volumes.All() {
		c := splitCount{}
		if att, release := v.TryBorrow(); att != nil {
			k := att.Counters()
			c = splitCount{
				k.DirectRead.IOs, k.DirectWrite.IOs, k.RedirectedRead.IOs, k.RedirectedWrite.IOs, k.CachedRead.IOs,
			}
			release()
		}
		out[v.Name()] = c
	}
	return out
}

// splitCount counts direct reads, direct writes, redirected reads, redirected writes and cached reads.
type splitCount [5]uint64

// since returns the rates between before and c. A counter that fell, because the volume was
// attached again, gives zero.
func (c splitCount) since(before splitCount, window time.Duration) api.Split {
	var rate [len(c)]float64
	for i := range c {
		if c[i] >= before[i] {
			rate[i] = float64(c[i]-before[i]) / window.Seconds()
		}
	}
	return api.Split{
		DirectRead: rate[0], DirectWrite: rate[1], RedirectedRead: rate[2], RedirectedWrite: rate[3],
		CachedRead: rate[4],
	}
}

// roundTrips returns the TCP round-trip times by initiator.
func (prof *Profiler) roundTrips() map[string]api.Histogram {
	out := map[string]api.Histogram{}
	names := prof.initiatorNames()
	all, err := prof.deps.Tracing.kernel.Peers()
	if err != nil {
		prof.deps.Log.Debug("round trips of connections", "error", err)
	}
	for i := range all {
		if name := names[all[i].Peer.String()]; name != "" {
			h := out[name]
			more := kernelHistogram(&all[i].Times, emptyHistogram)
			h.Add(&more)
			out[name] = h
		}
	}
	return out
}

// roundTripsSince returns the samples in now that were added after before.
func roundTripsSince(now, before map[string]api.Histogram) map[string]api.Histogram {
	out := maps.Clone(now)
	for name, h := range now {
		was := before[name]
		if h.Count < was.Count { // the initiator has reconnected
			continue
		}
		h.Count -= was.Count
		h.Sum -= was.Sum
		for i := range h.Buckets {
			h.Buckets[i] -= min(was.Buckets[i], h.Buckets[i])
		}
		out[name] = h
	}
	return out
}

// topAggregate sums the load of one LUN or one initiator over all nodes.
type topAggregate struct {
	ops   timesByOp
	nodes []string
	pair  topPair

	limitWait time.Duration
}

// mergeLoads fills out from the loads of the nodes.
func (prof *Profiler) mergeLoads(ctx context.Context, out *api.Top, loads []nodeLoad, q api.TopQuery) {
	luns, initiators, volumes := map[export.LUNKey]*topAggregate{}, map[string]*topAggregate{}, map[string]*topVolume{}
	rtt := map[string]*api.Histogram{}
	for i := range loads {
		s := &loads[i]
		out.Notes = append(out.Notes, s.Notes...)
		row := api.TopNode{Node: s.Node, Sessions: s.Sessions, Rates: s.Ops.rates(s.Window), Trace: s.Trace}
		for name, v := range s.Volumes {
			addSplit(&row.Split, &v.Split)
			all := entryOf(volumes, name)
			all.Ops.add(&v.Ops)
			addSplit(&all.Split, &v.Split)
		}
		for name, h := range s.RTT {
			entryOf(rtt, name).Add(&h)
		}
		for j := range s.Pairs {
			p := &s.Pairs[j]
			entryOf(luns, export.LUNKey{Target: p.Target, LUN: p.LUN}).add(p, s.Node)
			entryOf(initiators, p.Initiator).add(p, s.Node)
		}
		out.Nodes = append(out.Nodes, row)
	}
	slices.SortFunc(out.Nodes, func(a, b api.TopNode) int { return cmp.Compare(a.Node, b.Node) })
	prof.listVolumes(ctx, out, volumes)
	out.LUNsActive, out.InitiatorsActive = len(luns), len(initiators)
	out.LUNs, out.Initiators = []api.TopLUN{}, []api.TopInitiator{}
	for _, j := range busiest(luns, q) {
		out.LUNs = append(out.LUNs, api.TopLUN{Target: j.pair.Target, LUN: j.pair.LUN,
			Image: j.pair.Image, Volume: j.pair.Volume, Nodes: j.nodes, Rates: j.ops.rates(out.Window),
			LimitWait: j.limitWait / time.Duration(max(1, j.ops.count()))})
	}
	for _, j := range busiest(initiators, q) {
		row := api.TopInitiator{Initiator: j.pair.Initiator, Nodes: j.nodes, Rates: j.ops.rates(out.Window)}
		if h := rtt[j.pair.Initiator]; h != nil {
			row.RTT = h.Quantile(0.5)
		}
		out.Initiators = append(out.Initiators, row)
	}
}

func (prof *Profiler) listVolumes(ctx context.Context, out *api.Top, volumes map[string]*topVolume) {
	out.Volumes = []api.TopVolume{}
	view := prof.deps.Membership.LastView(ctx)
	for _, name := range slices.Sorted(maps.Keys(volumes)) {
		v := volumes[name]
		row := api.TopVolume{Volume: name, Rates: v.Ops.rates(out.Window), Split: v.Split}
		if state, err := prof.deps.Volumes.ByName(name); err == nil {
			row.Coordinator = coordinatorOf(view, state.ID)
		}
		out.Volumes = append(out.Volumes, row)
	}
}

// entryOf returns m[key], creating it if it is missing.
func entryOf[K comparable, V any](m map[K]*V, key K) *V {
	if m[key] == nil {
		m[key] = new(V)
	}
	return m[key]
}

func (j *topAggregate) add(p *topPair, node string) {
	j.ops.add(&p.Ops)
	j.pair = *p
	j.limitWait += p.LimitWait
	if !slices.Contains(j.nodes, node) {
		j.nodes = append(j.nodes, node)
	}
}

// busiest returns the first q.Limit entries of m in q.Order.
func busiest[K comparable](m map[K]*topAggregate, q api.TopQuery) []*topAggregate {
	all := slices.Collect(maps.Values(m))
	slices.SortFunc(all, func(a, b *topAggregate) int {
		return cmp.Or(compareLoad(&a.ops, &b.ops, q.Order), cmp.Compare(a.pair.Target, b.pair.Target),
			cmp.Compare(a.pair.LUN, b.pair.LUN), cmp.Compare(a.pair.Initiator, b.pair.Initiator))
	})
	return all[:min(len(all), q.Limit)]
}

func addSplit(sum, s *api.Split) {
	sum.DirectRead += s.DirectRead
	sum.DirectWrite += s.DirectWrite
	sum.RedirectedRead += s.RedirectedRead
	sum.RedirectedWrite += s.RedirectedWrite
	sum.CachedRead += s.CachedRead
}

// coordinatorOf returns the name of a volume's coordinator, or "" if it has none.
func coordinatorOf(view *elections.View, volumeID string) string {
	if c := view.Assignments[volumeID].Coordinator; c != nil {
		return c.Node
	}
	return ""
}
