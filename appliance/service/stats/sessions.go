package stats

import "lunar/iscsi"

// SessionCounter is the iSCSI server, as far as it reports on its sessions.
type SessionCounter interface {
	Sessions() []iscsi.SessionInfo
	Connections() int
	Totals() iscsi.Totals
}
