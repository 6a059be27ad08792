package metrics

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
)

func stats() Stats {
	path := api.HeartbeatPath{Peer: "n2", Network: "Cluster", Family: "IPv6", State: "up", Last: 250 * time.Millisecond, Gaps: 3}
	path.RTT[10], path.RTT[12] = 5, 1
	beats := &HeartbeatStats{Kernel: true, Paths: []api.HeartbeatPath{path}, Refused: map[string]uint64{"forged": 2}, Verdicts: map[string]uint64{"node lost": 1}}
	return Stats{
		Commands: &CommandStats{
			Operations: []OperationStats{{Operation: "write", Times: api.Histogram{Count: 1, Sum: 3 * time.Millisecond, Buckets: [api.HistogramBuckets]uint64{12: 1}},
				Slow: []SlowCommand{{Target: "iqn." + strings.Repeat("t", 220), LUN: 3, Initiator: "iqn.i", Took: 3 * time.Millisecond, At: time.Unix(1e9, 0)}}}},
			Stages:     []StageStats{{Stage: "device"}},
			LUNs:       []LUNCommands{{Target: "iqn.t", LUN: 3, Operation: "write", Commands: 7, Bytes: 4096}},
			Initiators: []InitiatorCommands{{Initiator: "iqn.i", Operation: "write"}},
		},
		LimitWaits: map[string]LimitWaits{"Volume1/a.img": {Commands: 2, Time: time.Second, Overdue: 1}},
		EachLUN:    []LUNStats{{Target: "iqn.t", Number: 3, Image: "Volume1/a.img", Size: 4096, Available: true}},
		Initiators: []InitiatorStats{{Initiator: "iqn.i", Target: "iqn.t", Sessions: 2}},
		Cluster:    &ClusterStats{Nodes: []NodeStats{{Name: "n2", State: api.NodeDown}}, Voters: 3, Living: 2},
		Networks:   []NetworkStats{{Name: "Cluster", Role: "cluster", Metric: 100, State: api.NetworkPartitioned, Members: []api.NetworkMember{{Node: "n2", Interface: "eth0"}}}},
		Backups:    []BackupStats{{Volume: "Volume1", Age: 60, Read: 4096}}, Events: map[string]uint64{"node.fenced": 1},
		Replicas: []api.Replica{
			{Name: "db", Role: api.ReplicaStandby, Newest: "1-7", BehindNS: 90e9, LastSuccess: time.Unix(1000, 0),
				EveryNS: 60e9, RemoteEveryNS: 300e9},
			{Name: "old", Role: api.ReplicaStale, EveryNS: 60e9},
			{Name: "vms", Role: api.ReplicaPrimary, EveryNS: 900e9},
		},
		Mirrors: []api.MirroredVolume{{Volume: "M", Mirror: api.Mirror{
			Copies: []api.MirrorCopy{
				{MirrorDisk: api.MirrorDisk{Node: "n1"}, State: api.CopyCurrent},
				{MirrorDisk: api.MirrorDisk{Node: "n2"}, State: api.CopyResyncing, Remaining: 512},
			},
			Verification: &api.MirrorVerification{Finished: time.Unix(5000, 0), Different: 4096},
		}}},
		Health: &HealthStats{Health: api.HealthWarning, Checked: time.Unix(2000, 0), Problems: []api.Problem{
			{Kind: "host-paths", Health: api.HealthWarning, Key: "host/\xff/paths", About: "\xff"},
			{Kind: "host-paths", Health: api.HealthWarning, Key: "host/\xfe/paths", About: "\xfe"},
		}},
		Expiry: ExpiryStats{
			Certificates: map[string]time.Time{"api.cert_file": time.Unix(3000, 0)},
			Tokens:       map[string]time.Time{"csi": time.Unix(4000, 0)},
		},
		Fencings: map[string]uint64{"proven": 1}, Web: &WebStats{Sessions: 1},
		Sessions: 3, PoolBytes: 1 << 20, Heartbeats: beats, Volumes: []VolumeStats{{
			Name: "Volume1", State: api.Direct, Counters: api.Counters{
				DirectRead: api.Count{IOs: 5, Bytes: 20480}, CachedRead: api.Count{IOs: 2, Bytes: 8192},
			},
			Paths: api.DiskPaths{Working: 1, Total: 2},
		}},
	}
}

func TestMetrics(t *testing.T) {
	r, w := NewRegistry(stats, api.Version{}), httptest.NewRecorder()
	r.ObserveCall("GET /v1/volumes", http.StatusOK, 0)
	r.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for _, line := range []string{
		`lunar_mirror_current_copies{volume="M"} 1`,
		`lunar_mirror_copy_state{member="n2",state="resyncing",volume="M"} 1`,
		`lunar_mirror_resync_remaining_bytes{member="n2",volume="M"} 512`,
		`lunar_mirror_verified_timestamp_seconds{volume="M"} 5000`,
		`lunar_mirror_different_bytes{volume="M"} 4096`,
		`lunar_volume_ios_total{operation="read",path="direct",volume="Volume1"} 5`,
		`lunar_volume_io_bytes_total{operation="read",path="direct",volume="Volume1"} 20480`,
		`lunar_volume_cached_reads_total{volume="Volume1"} 2`,
		`lunar_volume_cached_read_bytes_total{volume="Volume1"} 8192`,
		`lunar_volume_state{state="Direct",volume="Volume1"} 1`,
		`lunar_volume_state{state="Paused",volume="Volume1"} 0`,
		`lunar_iscsi_sessions 3`,
		`lunar_health 1`,
		`lunar_problem{key="host/?/paths",kind="host-paths",severity="warning",subject="?"} 2`,
		`lunar_problems{severity="critical"} 0`,
		`lunar_volume_paths{volume="Volume1"} 2`,
		`lunar_volume_paths_working{volume="Volume1"} 1`,
		`lunar_certificate_expiry_timestamp_seconds{certificate="api.cert_file"} 3000`,
		`lunar_token_expiry_timestamp_seconds{token="csi"} 4000`,
		`lunar_replica_behind_seconds{replica="db"} 90`,
		`lunar_replica_role{replica="db",role="standby"} 1`,
		`lunar_replica_interval_seconds{replica="vms"} 900`,
		`lunar_replica_interval_seconds{replica="db"} 300`,
		`lunar_replica_last_success_timestamp_seconds{replica="db"} 1000`,
		`lunar_lun_available{image="Volume1/a.img",lun="3",target="iqn.t"} 1`,
		`lunar_cluster_node_up{member="n2",state="Down"} 0`,
		`lunar_network_state{network="Cluster",state="Partitioned"} 1`,
		`lunar_fencings_total{outcome="proven"} 1`,
		`lunar_fencings_total{outcome="failed"} 0`,
		`lunar_lun_commands_total{lun="3",operation="write",target="iqn.t"} 7`,
		`lunar_command_duration_seconds_bucket{operation="write",le="0.002097152"} 0`,
		`lunar_command_duration_seconds_bucket{operation="write",le="0.004194304"} 1`,
		`lunar_command_duration_seconds_sum{operation="write"} 0.003`,
		`lunar_heartbeat_age_seconds{family="IPv6",network="Cluster",peer="n2"} 0.25`,
		`lunar_heartbeats_total{family="IPv6",network="Cluster",peer="n2",what="missing"} 3`,
		`lunar_heartbeat_rtt_seconds_bucket{family="IPv6",network="Cluster",peer="n2",le="2.048e-06"} 5`,
		`lunar_heartbeat_rtt_seconds_count{family="IPv6",network="Cluster",peer="n2"} 6`,
		`lunar_heartbeats_refused_total{reason="forged"} 2`,
		`lunar_network_verdicts_total{verdict="node lost"} 1`,
		`lunar_api_call_duration_seconds_count{call="GET /v1/volumes",status="200"} 1`,
		`lunar_build_info{`,
	} {
		if !strings.Contains(w.Body.String(), line) {
			t.Errorf("no %s", line)
		}
	}
	for _, series := range []string{
		`lunar_replica_interval_seconds{replica="old"}`, `lunar_replica_behind_seconds{replica="vms"}`,
	} {
		if strings.Contains(w.Body.String(), series) {
			t.Errorf("%s would mislead the alert rules", series)
		}
	}
}

// TestExemplars checks that an OpenMetrics scrape names the slow commands.
func TestExemplars(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "/metrics", nil)
	r.Header.Set("Accept", "application/openmetrics-text; version=1.0.0")
	w := httptest.NewRecorder()
	NewRegistry(stats, api.Version{}).Handler().ServeHTTP(w, r)
	for line := range strings.Lines(w.Body.String()) {
		if rest, ok := strings.CutPrefix(line, `lunar_command_duration_seconds_bucket{operation="write",le="0.004194304"} 1 # {`); ok {
			for _, label := range []string{`initiator="iqn.i"`, `lun="3"`, `target="` + strings.Repeat("t", 40) + `"`, "} 0.003 1e+09\n"} {
				if !strings.Contains(rest, label) {
					t.Errorf("%s is not in %s", label, rest)
				}
			}
			return
		}
	}
	t.Errorf("no exemplar in %s", w.Body)
}

func TestProblemSeriesAreBounded(t *testing.T) {
	h := &HealthStats{Health: api.HealthWarning}
	for i := range 1000 {
		h.Problems = append(h.Problems, api.Problem{Health: api.HealthWarning, Key: strconv.Itoa(i)})
	}
	w := httptest.NewRecorder()
	r := NewRegistry(func() Stats { return Stats{Health: h} }, api.Version{})
	r.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	text := w.Body.String()
	if n := strings.Count(text, "lunar_problem{"); n != maxProblemSeries {
		t.Errorf("%d series", n)
	}
	if !strings.Contains(text, `lunar_problems{severity="warning"} 1000`) {
		t.Error("the problems without a series are not counted")
	}
}
