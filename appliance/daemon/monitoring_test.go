package daemon

import (
	"bytes"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"lunar/internal/eventually"
)

// monitoringDir holds the files that the package installs for Prometheus and Grafana.
const monitoringDir = "../../systemd/monitoring"

var (
	usedMetric  = regexp.MustCompile(`\blunar_[a-z_]+`)
	givenMetric = regexp.MustCompile(`(?m)^# TYPE (lunar_[a-z_]+) ([a-z]+)$`)
)

// conditionalMetrics are missing on an idle single node.
var conditionalMetrics = []string{
	"lunar_backup_age_seconds", "lunar_backup_read_bytes", // of a backup
	"lunar_problem",                                                 // of a problem
	"lunar_iscsi_initiator_sessions",                                // of an initiator
	"lunar_heartbeat_rtt_seconds_bucket", "lunar_heartbeat_path_up", // of another node
	"lunar_heartbeat_kernel", "lunar_heartbeat_late_ticks_total", "lunar_heartbeats_refused_total",
	"lunar_heartbeat_age_seconds", "lunar_heartbeat_jitter_seconds", "lunar_network_state",
	"lunar_network_verdicts_total",
	"lunar_mirror_current_copies",                                                // of a mirrored volume
	"lunar_replica_role", "lunar_replica_failing", "lunar_replica_waiting_bytes", // of a replica
	"lunar_replica_interval_seconds", "lunar_replica_behind_seconds", "lunar_replica_last_success_timestamp_seconds",
}

// Every metric in the dashboard and the alerts is exported by a running lunard, or is documented
// and conditional.
func TestMonitoringNamesRealMetrics(t *testing.T) {
	b := newTestNode(t).inCluster()
	b.config.Web.Address = "127.0.0.1:0"
	client := b.start()
	b.exportImage(b.disk())
	_, err := client.InitCluster(t.Context())
	must(t, err)
	eventually.True(t, "the console serves", func() bool {
		w, err := client.Web(t.Context())
		return err == nil && w.Address != ""
	})
	given := b.scrape()
	page, err := os.ReadFile("../docs/reference/metrics.md")
	must(t, err)
	for _, name := range []string{"lunar-alerts.yaml", "lunar-dashboard.json"} {
		text, err := os.ReadFile(filepath.Join(monitoringDir, name))
		must(t, err)
		used := map[string]bool{}
		for _, m := range usedMetric.FindAllString(string(text), -1) {
			used[m] = true
		}
		if len(used) < 15 {
			t.Errorf("%s names %d metrics only", name, len(used))
		}
		for _, m := range slices.Sorted(maps.Keys(used)) {
			documented := bytes.Contains(page, []byte("`"+regexp.MustCompile(`_bucket$`).ReplaceAllString(m, "")+"`"))
			if !documented || !given[m] && !slices.Contains(conditionalMetrics, m) {
				t.Errorf("%s: %s is documented: %t; lunard gives it: %t", name, m, documented, given[m])
			}
		}
	}
}

func (b *testNode) metricsText() []byte {
	b.t.Helper()
	resp, err := http.Get("http://" + b.daemon.listeners.metrics.Addr().String() + "/metrics")
	must(b.t, err)
	defer http.DefaultClient.CloseIdleConnections()
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	must(b.t, err)
	return text
}

// scrape returns the metric names in lunard's Prometheus text output, with histograms under the
// names that queries use.
func (b *testNode) scrape() map[string]bool {
	b.t.Helper()
	out := map[string]bool{}
	for _, m := range givenMetric.FindAllStringSubmatch(string(b.metricsText()), -1) {
		out[m[1]] = true
		if m[2] == "histogram" {
			out[m[1]+"_bucket"] = true
		}
	}
	return out
}

// TestAlerts checks the alert rules and runs their tests with promtool.
func TestAlerts(t *testing.T) {
	tool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("needs promtool: run appliance/test/packages.sh build")
	}
	for _, args := range [][]string{{"check", "rules", "lunar-alerts.yaml"}, {"test", "rules", "lunar-alerts.test.yaml"}} {
		cmd := exec.CommandContext(t.Context(), tool, args...)
		cmd.Dir = monitoringDir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
}
