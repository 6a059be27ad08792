package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"lunar/appliance/api"
)

// HeartbeatStats counts heartbeats and the verdicts drawn from them.
type HeartbeatStats struct {
	Kernel    bool                // the kernel stamps them
	Paths     []api.HeartbeatPath // empty if no heartbeats are sent
	Refused   map[string]uint64   // datagrams that match no path, by reason
	LateTicks uint64
	Verdicts  map[string]uint64 // by kind
}

var (
	pathLabels = []string{"peer", "network", "family"}
	beatAge    = desc("heartbeat_age_seconds",
		"Time since the peer was last heard on the path; absent if it never was.", pathLabels...)
	beatUp     = desc("heartbeat_path_up", "1 while heartbeats pass in both directions.", pathLabels...)
	beatRoute  = desc("heartbeat_path_route", "1 for the path that carries cluster traffic to the peer.", pathLabels...)
	beatJitter = desc("heartbeat_jitter_seconds", "Variation in the heartbeat interval.", pathLabels...)
	// The outcomes are `sent`, `received`, `missing`, `forged` and so on.
	beatTotal = desc("heartbeats_total", "Heartbeats by outcome.", append([]string{"what"}, pathLabels...)...)
	// The sum is estimated.
	beatRTT     = desc("heartbeat_rtt_seconds", "Round-trip time of heartbeats.", pathLabels...)
	beatRefused = desc("heartbeats_refused_total", "Datagrams on the heartbeat port that match no path.", "reason")
	beatLate    = desc("heartbeat_late_ticks_total", "Heartbeat checks delayed by a stall of this machine or lunard.")
	beatKernel  = desc("heartbeat_kernel", "1 if eBPF timestamps heartbeats in the kernel, 0 if sockets do.")
	beatVerdict = desc("network_verdicts_total",
		"State changes of paths, networks and nodes detected by heartbeats.", "verdict")
	beatDescs = []*prometheus.Desc{
		beatAge, beatUp, beatRoute, beatJitter, beatTotal, beatRTT, beatRefused, beatLate, beatKernel, beatVerdict,
	}
)

func collectHeartbeats(ch chan<- prometheus.Metric, h *HeartbeatStats) {
	if h == nil {
		return
	}
	for i := range h.Paths {
		collectPath(ch, &h.Paths[i])
	}
	for reason, n := range h.Refused {
		ch <- prometheus.MustNewConstMetric(beatRefused, prometheus.CounterValue, float64(n), reason)
	}
	for verdict, n := range h.Verdicts {
		ch <- prometheus.MustNewConstMetric(beatVerdict, prometheus.CounterValue, float64(n), verdict)
	}
	ch <- prometheus.MustNewConstMetric(beatLate, prometheus.CounterValue, float64(h.LateTicks))
	ch <- prometheus.MustNewConstMetric(beatKernel, prometheus.GaugeValue, boolValue(h.Kernel))
}

func collectPath(ch chan<- prometheus.Metric, p *api.HeartbeatPath) {
	labels := []string{p.Peer, p.Network, p.Family}
	gauge := func(d *prometheus.Desc, v float64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	if p.Last >= 0 {
		gauge(beatAge, p.Last.Seconds())
	}
	gauge(beatUp, boolValue(p.State == "up"))
	gauge(beatRoute, boolValue(p.Route))
	gauge(beatJitter, p.Jitter.Seconds())
	for _, c := range []struct {
		what string
		n    uint64
	}{
		{"sent", p.Sent}, {"received", p.Beats}, {"answered", p.Answers}, {"missing", p.Gaps}, {"reordered", p.Reordered},
		{"duplicate", p.Duplicates}, {"replayed", p.Replayed}, {"forged", p.Forged},
	} {
		ch <- prometheus.MustNewConstMetric(beatTotal, prometheus.CounterValue, float64(c.n), append([]string{c.what}, labels...)...)
	}
	count, sum, buckets := rttHistogram(p)
	ch <- prometheus.MustNewConstHistogram(beatRTT, count, sum, buckets, labels...)
}

// Every second round-trip bucket is exported, from firstRTTBucket on, which includes the lower
// ones.
const firstRTTBucket, rttBucketStep = 10, 2

// rttHistogram converts a path's round trips. The kernel keeps no sum, so it is estimated from the
// middle of each bucket.
func rttHistogram(p *api.HeartbeatPath) (count uint64, sum float64, buckets map[float64]uint64) {
	buckets = map[float64]uint64{}
	for i, n := range p.RTT {
		count += uint64(n)
		edge := float64(uint64(1)<<(i+1)) / 1e9
		sum += float64(n) * edge * 3 / 4
		if i >= firstRTTBucket && (i-firstRTTBucket)%rttBucketStep == 0 {
			buckets[edge] = count
		}
	}
	return count, sum, buckets
}
