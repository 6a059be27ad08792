package events

import (
	"slices"

	"lunar/appliance/cluster/records"
)

// The kinds whose events are errors or warnings, unless an event states its own severity.
var (
	errorKinds = []string{
		"coordinator.failed", "coordinator.lost", "network.network-down", "network.node-lost", "node.fenced",
		"replica.failed", "schedule.failed", "snapshot.discard", "volume.damaged",
	}
	warningKinds = []string{
		"cluster.shutdown", "login.refused", "login.twins", "network.daemon-stalled", "network.path-lost",
		"network.path-suspect", "node.awaited", "node.evict", "node.fence", "replica.warning", "schedule.clock",
		"schedule.interrupted", "schedule.missed", "schedule.warning", "snapshot.hook", "snapshot.unfinished",
		"volume.device", "volume.repair", "volume.repaired", "volume.reserved", "volume.setup", "volume.waiting",
	}
)

// severityOf returns the severity of an event that states none.
func severityOf(kind string) string {
	switch {
	case slices.Contains(errorKinds, kind):
		return records.SeverityError
	case slices.Contains(warningKinds, kind):
		return records.SeverityWarning
	}
	return records.SeverityInfo
}
