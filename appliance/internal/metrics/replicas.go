package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"lunar/appliance/api"
)

var (
	// The role is `primary`, `standby`, `stale`, `releasing` or `promoting`.
	replicaRole = desc("replica_role", "1 for this site's current role in the replica.", "replica", "role")
	// Absent before the first copy.
	replicaBehind = desc("replica_behind_seconds", "Age of the standby's newest complete point.", "replica")
	// The primary includes its newest point, and the standby knows the value only during a transfer.
	replicaWaiting = desc("replica_waiting_bytes", "Bytes remaining in the current transfer.", "replica")
	replicaSuccess = desc("replica_last_success_timestamp_seconds", "When the newest point arrived.", "replica")
	// `lunarctl replica show` names the cause of the failure.
	replicaFailing = desc("replica_failing", "1 while replication is failing.", "replica")
	// Absent at a stale site.
	replicaEvery = desc("replica_interval_seconds", "Interval between the primary's points.", "replica")
	replicaDescs = []*prometheus.Desc{
		replicaRole, replicaBehind, replicaWaiting, replicaSuccess, replicaFailing, replicaEvery,
	}

	replicaRoles = []api.ReplicaRole{
		api.ReplicaPrimary, api.ReplicaStandby, api.ReplicaStale, api.ReplicaReleasing, api.ReplicaPromoting,
	}
)

// collectReplicas leaves the times out before a first copy: a zero would say that nothing can be lost.
func collectReplicas(ch metricSink, all []api.Replica) {
	for i := range all {
		r := &all[i]
		for _, role := range replicaRoles {
			ch.gauge(replicaRole, boolValue(role == r.Role), r.Name, string(role))
		}
		ch.gauge(replicaWaiting, float64(r.Waiting), r.Name)
		ch.gauge(replicaFailing, boolValue(r.Problem != ""), r.Name)
		if r.Role != api.ReplicaStale {
			ch.gauge(replicaEvery, time.Duration(r.IntervalNS()).Seconds(), r.Name)
		}
		if r.Newest != "" {
			ch.gauge(replicaBehind, time.Duration(r.BehindNS).Seconds(), r.Name)
		}
		if !r.LastSuccess.IsZero() {
			ch.gauge(replicaSuccess, float64(r.LastSuccess.Unix()), r.Name)
		}
	}
}
