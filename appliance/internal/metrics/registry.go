package metrics

import (
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"lunar/appliance/api"
)

const namespace = "lunar"

// scrapeLimit bounds the scrapes that run at once.
const scrapeLimit = 4

// Registry holds the metrics of one node.
type Registry struct {
	registry *prometheus.Registry
	calls    *prometheus.HistogramVec
}

// NewRegistry returns a Registry that calls stats at each scrape.
func NewRegistry(stats func() Stats, v api.Version) *Registry {
	r := &Registry{
		registry: prometheus.NewRegistry(),
		calls: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: "api", Name: "call_duration_seconds",
			Help:    "Latency of control API calls.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
		}, []string{"call", "status"}),
	}
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: namespace, Name: "build_info", Help: "Always 1; the labels identify the build.",
		ConstLabels: prometheus.Labels{"version": v.Version, "commit": v.Commit, "go": v.Go, "node": v.Node},
	})
	info.Set(1)
	r.registry.MustRegister(r.calls, info, &statsCollector{stats}, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// ObserveCall counts a call of the API, by its route's pattern.
func (r *Registry) ObserveCall(call string, status int, took time.Duration) {
	r.calls.WithLabelValues(call, strconv.Itoa(status)).Observe(took.Seconds())
}

// Handler serves /metrics.
func (r *Registry) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(r.registry,
		promhttp.HandlerOpts{MaxRequestsInFlight: scrapeLimit, EnableOpenMetrics: true}))
	return mux
}
