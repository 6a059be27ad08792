package stats

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/stats/timeseries"
)

var ioHistoryCall = peers.Route[timeseries.Query, nodeHistory]{Path: "/node/v1/history/io", Timeout: historyTimeout}

// nodeHistory is one node's contribution to an api.IOHistory.
type nodeHistory struct {
	timeseries.Result
	Notes []string `json:"notes"`
}

func (h *History) localIO(q timeseries.Query) nodeHistory {
	out := nodeHistory{Result: h.store().Query(q)}
	if out.Damaged {
		out.Notes = append(out.Notes,
			fmt.Sprintf("a history file of node %s is damaged, which leaves a gap", h.deps.Node))
	}
	if !h.deps.Tracing.commands.Enabled() {
		out.Notes = append(out.Notes, fmt.Sprintf("node %s records no I/O: trace.commands is false", h.deps.Node))
	}
	if failure := h.failure.Load(); failure != nil {
		out.Notes = append(out.Notes, *failure)
	}
	return out
}

// IOHistory serves GET /v1/history/io.
func (h *History) IOHistory(ctx context.Context, q api.IOHistoryQuery) (api.IOHistory, error) {
	now := time.Now().Truncate(time.Second).Add(time.Second)
	out := api.IOHistory{Until: cmp.Or(q.Until, now).UTC(), Samples: []api.IOSample{}}
	from := out.Until.Add(-q.Span)
	out.Step = timeseries.StepFor(now.Sub(from))
	out.From = from.Truncate(out.Step)
	query := timeseries.Query{
		From: out.From.Unix(), Until: out.Until.Unix(), Step: int64(out.Step.Seconds()), Prefix: SeriesName(q.Kind, ""),
	}
	var hosts map[string]string
	if q.Kind == api.HistoryHost {
		hosts = h.deps.HostNames(ctx)
	}
	var err error
	if q.Name, err = resolveHost(hosts, q.Name); err != nil {
		return out, err
	}
	if q.Name != "" {
		query.Chart = SeriesName(q.Kind, q.Name)
	}
	all := h.clusterIO(ctx, query, &out)
	var seconds float64
	for _, start := range slices.Sorted(maps.Keys(all.Steps)) {
		s := all.Steps[start]
		seconds += s.Seconds
		out.Samples = append(out.Samples,
			api.IOSample{Start: time.Unix(start, 0).UTC(), IOMeans: means(s.Counts, s.Hits, s.Seconds)})
	}
	objects := rankObjects(all, seconds, q)
	out.Active = len(objects)
	out.Objects = objects[:min(len(objects), q.Limit)]
	for i := range out.Objects {
		out.Objects[i].Host = hosts[strings.ToLower(out.Objects[i].Name)]
	}
	return out, ctx.Err()
}

// resolveHost returns the initiator of a defined host, and any other name unchanged.
func resolveHost(hosts map[string]string, name string) (string, error) {
	var initiators []string
	for initiator, host := range hosts {
		if strings.EqualFold(host, name) {
			initiators = append(initiators, initiator)
		}
	}
	switch len(initiators) {
	case 0:
		return name, nil
	case 1:
		return initiators[0], nil
	}
	slices.Sort(initiators)
	return "", api.Errorf(api.Invalid, "host %s has a history for each of its initiators", name).
		WithHint("use one of %s", strings.Join(initiators, ", "))
}

// clusterIO merges the results of all nodes, and notes in out what is missing.
func (h *History) clusterIO(ctx context.Context, q timeseries.Query, out *api.IOHistory) timeseries.Result {
	answers := ioHistoryCall.OnAll(ctx, h.deps.Peers, q)
	all := answers[0].Value
	out.Notes = all.Notes
	for _, r := range answers[1:] {
		if r.Err != nil {
			out.Silent = append(out.Silent, r.Peer.Name)
			continue
		}
		all.Merge(r.Value.Result)
		out.Notes = append(out.Notes, r.Value.Notes...)
	}
	for _, m := range h.deps.Peers.Absent() {
		out.Silent = append(out.Silent, m.Name)
	}
	return all.Result
}

func means(c timeseries.Counts, hits, seconds float64) api.IOMeans {
	rate := func(i int) float32 { return float32(c[i] / max(1, seconds)) }
	return api.IOMeans{
		ReadIOPS: rate(timeseries.Reads), WriteIOPS: rate(timeseries.Writes),
		ReadBytes: rate(timeseries.ReadBytes), WriteBytes: rate(timeseries.WriteBytes),
		Latency: time.Duration(c.Latency()), PeakLatency: time.Duration(c[timeseries.Peak]),
		CachedIOPS: float32(hits / max(1, seconds)),
	}
}

func rankObjects(all timeseries.Result, seconds float64, q api.IOHistoryQuery) []api.IOTotal {
	var wait float64
	for _, c := range all.Sums {
		wait += c[timeseries.Wait]
	}
	out := []api.IOTotal{}
	for series, c := range all.Sums {
		if _, name, _ := strings.Cut(series, "/"); q.Name == "" || q.Name == name {
			share := float32(c[timeseries.Wait] / max(1, wait))
			out = append(out, api.IOTotal{Name: name, IOMeans: means(c, all.Hits[series], seconds), WaitShare: share})
		}
	}
	weight := func(t api.IOTotal) float32 {
		switch q.Order {
		case api.ByIOPS:
			return t.ReadIOPS + t.WriteIOPS
		case api.ByBandwidth:
			return t.ReadBytes + t.WriteBytes
		case api.ByLatency:
			return float32(t.PeakLatency)
		}
		return t.WaitShare
	}
	slices.SortFunc(out, func(a, b api.IOTotal) int {
		return cmp.Or(cmp.Compare(weight(b), weight(a)), cmp.Compare(a.Name, b.Name))
	})
	return out
}
