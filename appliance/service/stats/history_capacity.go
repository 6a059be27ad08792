package stats

import (
	"context"
	"maps"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/stats/timeseries"
)

// forecastSpan is how much of the past a forecast uses.
const forecastSpan = 7 * 24 * time.Hour

// usageByVolume is keyed by WWID, which a rename keeps.
type usageByVolume = map[string]timeseries.UsageByHour

var usageCall = peers.Route[timeseries.UsageQuery, usageByVolume]{
	Path: "/node/v1/history/capacity", Timeout: historyTimeout,
}

// RecordCapacity records the usage of the volumes and renews their forecasts, each hour until ctx ends.
func (h *History) RecordCapacity(ctx context.Context) {
	for ; ctx.Err() == nil; sleepUntilNext(ctx, time.Hour) {
		h.sampleCapacity(ctx)
		growth := map[string]int64{}
		for wwid, usage := range h.clusterUsage(ctx, "", forecastSpan) {
			if bytes, known := usage.GrowthPerDay(); known {
				growth[wwid] = bytes
			}
		}
		h.growth.Store(&growth)
	}
}

func (h *History) sampleCapacity(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	volumes, _ := h.deps.Volumes(ctx) // a failure leaves a gap, and the status reports it
	usage := map[string]timeseries.Usage{}
	for i := range volumes {
		if v := &volumes[i]; v.Size > 0 {
			usage[v.WWID] = timeseries.Usage{Used: v.Size - v.Free, Size: v.Size}
		}
	}
	if len(usage) > 0 {
		h.write(func(s *timeseries.Store) error { return s.AddUsage(time.Now(), usage) })
	}
}

// clusterUsage fills the gaps in this node's samples with the samples of the other nodes.
func (h *History) clusterUsage(ctx context.Context, wwid string, span time.Duration) usageByVolume {
	now := time.Now()
	q := timeseries.UsageQuery{From: now.Add(-span).Unix(), Until: now.Unix() + 1, Volume: wwid}
	all := h.store().Usage(q)
	for _, r := range usageCall.OnOthers(ctx, h.deps.Peers, q) {
		for id, usage := range r.Value {
			if len(usage) > 0 {
				maps.Copy(usage, all[id])
				all[id] = usage
			}
		}
	}
	return all
}

// Forecast applies a volume's recent growth to its current free space. ready is false just after a start.
func (h *History) Forecast(v *api.Volume) (out api.CapacityHistory, ready bool) {
	out = api.CapacityHistory{Volume: v.Name, Size: v.Size, Free: v.Free}
	all := h.growth.Load()
	if all == nil {
		return out, false
	}
	if growth, known := (*all)[v.WWID]; known {
		out.GrowthPerDay = &growth
		if growth > 0 && v.Size > 0 {
			out.FullInDays = max(1, (v.Free+growth-1)/growth)
		}
	}
	return out, true
}

// CapacityHistory serves GET /v1/history/capacity.
func (h *History) CapacityHistory(ctx context.Context, volume string) ([]api.CapacityHistory, error) {
	volumes, err := h.deps.Volumes(ctx)
	if err != nil {
		return nil, err
	}
	all := make([]api.CapacityHistory, len(volumes))
	for i := range volumes {
		all[i], _ = h.Forecast(&volumes[i])
	}
	if volume == "" {
		return all, nil
	}
	i := slices.IndexFunc(all, func(c api.CapacityHistory) bool { return c.Volume == volume })
	if i < 0 {
		return nil, api.Errorf(api.NotFound, "there is no volume %q", volume).WithHint("see `lunarctl volume list`")
	}
	usage := h.clusterUsage(ctx, volumes[i].WWID, api.HistorySpan)[volumes[i].WWID]
	for _, at := range slices.Sorted(maps.Keys(usage)) {
		sample := api.CapacitySample{Time: time.Unix(at, 0).UTC(), Used: usage[at].Used, Size: usage[at].Size}
		all[i].Samples = append(all[i].Samples, sample)
	}
	return all[i : i+1], nil
}
