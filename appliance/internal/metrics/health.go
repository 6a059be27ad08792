package metrics

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"lunar/appliance/api"
)

// maxProblemSeries bounds the series of lunar_problem.
const maxProblemSeries = 256

// HealthStats are the cluster's problems as this node sees them.
type HealthStats struct {
	Health   api.Health
	Problems []api.Problem // the worst first
	Checked  time.Time     // zero if no assessment has ended yet
}

// ExpiryStats are the ends of certificates and API tokens, by name.
type ExpiryStats struct {
	Certificates, Tokens map[string]time.Time
}

var (
	// See [Monitor](../monitor.md#metrics).
	healthLevel   = desc("health", "The cluster's health: 0 ok, 1 warning, 2 critical.")
	healthChecked = desc("health_checked_timestamp_seconds", "When the health and the problems were last assessed.")
	// The severity is `notice`, `warning` or `critical`.
	problemCount = desc("problems", "Number of current problems.", "severity")
	// Only the 256 most severe [problems](problems.md) get a series.
	problemSeries = desc("problem", "Present while a problem lasts; counts the problems with these labels.",
		"kind", "severity", "key", "subject")
	// See the [certificates' names](operations.md#certificates-and-tokens).
	certificateEnd = desc("certificate_expiry_timestamp_seconds", "When a certificate expires.", "certificate")
	// Absent for a token without an expiry.
	tokenEnd = desc("token_expiry_timestamp_seconds", "When an API token expires.", "token")
	// Absent while the volume is offline. See [SAN paths](../monitor.md#san-paths).
	pathsTotal   = desc("volume_paths", "Expected number of SAN paths from this node to the volume's disk.", "volume")
	pathsWorking = desc("volume_paths_working", "Number of working SAN paths to the volume's disk.", "volume")

	healthDescs = []*prometheus.Desc{
		healthLevel, healthChecked, problemCount, problemSeries, certificateEnd, tokenEnd, pathsTotal, pathsWorking,
	}
	healthLevels = map[api.Health]float64{api.HealthWarning: 1, api.HealthCritical: 2}
)

func collectHealth(ch metricSink, s *Stats) {
	for i := range s.Volumes {
		if v := &s.Volumes[i]; v.Paths.Total > 0 {
			ch.gauge(pathsTotal, float64(v.Paths.Total), v.Name)
			ch.gauge(pathsWorking, float64(v.Paths.Working), v.Name)
		}
	}
	for name, end := range s.Expiry.Certificates {
		ch.gauge(certificateEnd, float64(end.Unix()), name)
	}
	for name, end := range s.Expiry.Tokens {
		ch.gauge(tokenEnd, float64(end.Unix()), name)
	}
	if h := s.Health; h != nil {
		ch.gauge(healthLevel, healthLevels[h.Health])
		if !h.Checked.IsZero() {
			ch.gauge(healthChecked, float64(h.Checked.Unix()))
		}
		collectProblems(ch, h.Problems)
	}
}

// collectProblems merges problems with equal labels and cleans the names in them: a duplicate series or a label that
// is not UTF-8 would fail the whole scrape.
func collectProblems(ch metricSink, problems []api.Problem) {
	counts := map[api.Health]int{api.HealthNotice: 0, api.HealthWarning: 0, api.HealthCritical: 0}
	series := map[[4]string]int{}
	for i := range problems {
		p := &problems[i]
		counts[p.Health]++
		labels := [4]string{p.Kind, string(p.Health), strings.ToValidUTF8(p.Key, "?"), strings.ToValidUTF8(p.About, "?")}
		if series[labels] > 0 || len(series) < maxProblemSeries {
			series[labels]++
		}
	}
	for health, count := range counts {
		ch.gauge(problemCount, float64(count), string(health))
	}
	for labels, count := range series {
		ch.gauge(problemSeries, float64(count), labels[:]...)
	}
}
