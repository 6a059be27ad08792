package daemon

import "lunar/appliance/service/health"

// bounds lists the internal bounds that the status reports. Each has a row in docs/problems.md. The counters are read
// only after all parts are built.
func (d *Daemon) bounds() []health.Bound {
	return []health.Bound{
		{
			ID: "iscsi-connections", What: "iSCSI connections or pending logins",
			Remedy: "raise iscsi.max_connections or iscsi.max_pending in lunard.toml, and restart lunard",
			Hits:   func() uint64 { return d.front.Totals().Refused },
		},
	}
}
