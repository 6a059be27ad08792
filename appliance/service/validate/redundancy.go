package validate

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/node/fence"
)

// pathFindings warns of a disk that has lost paths.
func (v *volumeFacts) pathFindings(node, volume string) []api.Check {
	if !v.Paths.Degraded() {
		return nil
	}
	return []api.Check{warning("repair the path; if it was removed on purpose: lunarctl node forget-paths "+node,
		"%s has %s working paths to the LUN of %s", node, v.Paths, volume)}
}

// queueFindings warns of a map that may hold a dead node's writes without a time limit. Only fencing by lease waits
// for such writes: reservations reject them, and a fence agent powers their node off.
func (v *volumeFacts) queueFindings(node, volume string) []api.Check {
	if !v.EndlessQueue || v.Method != string(fence.Lease) {
		return nil
	}
	return []api.Check{warning("load dm_multipath with queue_if_no_path_timeout_secs=150 there, or "+v.LateAdvice,
		"%s on %s queues I/O to %s without a time limit: if that machine dies, the takeover waits until it returns",
		v.Device, node, volume)}
}

// degradedMaps returns one warning for each node that has multipath maps with lost paths.
func (ck *clusterChecker) degradedMaps() (bad []api.Check) {
	for _, node := range ck.storageNodes() {
		var devices []string
		ck.eachSharedVolume(func(id, _ string) {
			if v := ck.facts[node].Volumes[id]; v.Multipath && v.Paths.Degraded() {
				devices = append(devices, v.Device)
			}
		})
		if len(devices) > 0 {
			bad = append(bad, warning("`multipath -ll` there shows the state of each path",
				"multipath maps on %s have failed or missing paths: %s", node, strings.Join(devices, ", ")))
		}
	}
	return bad
}

// expiry repeats the status's problems with certificates and tokens.
func (ck *clusterChecker) expiry() {
	problems := slices.Clone(ck.expiring)
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		problems = append(problems, ck.facts[name].Expiring...)
	}
	outcomes := map[api.Health]api.Outcome{api.HealthWarning: api.Warning, api.HealthCritical: api.Failure}
	var found []api.Check
	for _, p := range problems {
		found = append(found, api.Check{Outcome: cmp.Or(outcomes[p.Health], api.Pass), Found: p.Text, Advice: p.Advice})
	}
	if ck.expiryUnknown {
		found = append(found, warning("`lunarctl cluster status` shows the state of the database",
			"the API tokens and alert channels cannot be read"))
	}
	ck.add("expiry", "no certificate or API token expires within 30 days", found)
}
