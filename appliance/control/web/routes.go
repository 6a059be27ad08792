package web

import (
	"encoding/json"
	"errors"

	"lunar/appliance/api"
)

// allowedRoute is a route of the control API that browsers may call.
type allowedRoute struct {
	pattern string
	role    string // the role that it requires
	stream  bool   // the response is long-lived
}

// allowedRoutes lists everything that browsers can reach. It omits the routes that reveal secrets
// (cluster save, tokens), run commands on a node (hooks), change the cluster's membership, or need
// a unix socket of the node.
var allowedRoutes = []allowedRoute{
	{"GET /v1/version", api.WebReadOnly, false},
	{"GET /v1/openapi.json", api.WebReadOnly, false},
	{"GET /v1/status", api.WebReadOnly, false},
	{"GET /v1/cluster", api.WebReadOnly, false},
	{"GET /v1/nodes", api.WebReadOnly, false},
	{"GET /v1/nodes/{node}", api.WebReadOnly, false},
	{"GET /v1/networks", api.WebReadOnly, false},
	{"GET /v1/heartbeats", api.WebReadOnly, false},
	{"GET /v1/volumes", api.WebReadOnly, false},
	{"GET /v1/volumes/{volume}", api.WebReadOnly, false},
	{"GET /v1/volumes/{volume}/space", api.WebReadOnly, false},
	{"GET /v1/images", api.WebReadOnly, false},
	{"GET /v1/images/{volume}/{path}", api.WebReadOnly, false},
	{"GET /v1/snapshots", api.WebReadOnly, false},
	{"GET /v1/targets", api.WebReadOnly, false},
	{"GET /v1/sessions", api.WebReadOnly, false},
	{"GET /v1/jobs", api.WebReadOnly, false},
	{"GET /v1/backups", api.WebReadOnly, false},
	{"GET /v1/history", api.WebReadOnly, false},
	{"GET /v1/reasons", api.WebReadOnly, false},
	{"GET /v1/top", api.WebReadOnly, true},
	{"GET /v1/log", api.WebReadOnly, true},

	{"GET /v1/disks", api.WebAdmin, false},
	{"GET /v1/settings", api.WebAdmin, false},
	{"GET /v1/alerts/channels", api.WebAdmin, false},
	{"POST /v1/alerts/channels/{name}/test", api.WebAdmin, false},
	{"GET /v1/web", api.WebAdmin, false},
	{"GET /v1/web/users", api.WebAdmin, false},
	{"POST /v1/web/users", api.WebAdmin, false},
	{"PUT /v1/web/users/{user}/password", api.WebAdmin, false},
	{"DELETE /v1/web/users/{user}", api.WebAdmin, false},
	{"POST /v1/volumes", api.WebAdmin, false},
	{"DELETE /v1/volumes/{volume}", api.WebAdmin, false},
	{"POST /v1/volumes/{volume}/repair", api.WebAdmin, false},
	{"PUT /v1/targets/{target}/chap", api.WebAdmin, false},
	{uploadCall, api.WebAdmin, false},
	{"POST /v1/cluster/validate", api.WebAdmin, false},
	{"POST /v1/nodes/{node}/drain", api.WebAdmin, false},
	{"POST /v1/nodes/{node}/resume", api.WebAdmin, false},
	{"PATCH /v1/networks/{network}", api.WebAdmin, false},
	{"POST /v1/volumes/{volume}/rename", api.WebAdmin, false},
	{"POST /v1/volumes/{volume}/redirect", api.WebAdmin, false},
	{"POST /v1/volumes/{volume}/move", api.WebAdmin, false},
	{"POST /v1/volumes/{volume}/grow", api.WebAdmin, false},
	{"PUT /v1/volumes/{volume}/auto-grow", api.WebAdmin, false},
	{"POST /v1/images", api.WebAdmin, false},
	{"PATCH /v1/images/{volume}/{path}", api.WebAdmin, false},
	{"DELETE /v1/images/{volume}/{path}", api.WebAdmin, false},
	{"POST /v1/snapshots", api.WebAdmin, false},
	{"DELETE /v1/snapshots/{volume}/{name}", api.WebAdmin, false},
	{"POST /v1/snapshots/{volume}/{name}/revert", api.WebAdmin, false},
	{"POST /v1/targets", api.WebAdmin, false},
	{"DELETE /v1/targets/{target}", api.WebAdmin, false},
	{"POST /v1/targets/{target}/luns", api.WebAdmin, false},
	{"DELETE /v1/targets/{target}/luns/{lun}", api.WebAdmin, false},
	{"PUT /v1/targets/{target}/allow/{initiator}", api.WebAdmin, false},
	{"DELETE /v1/targets/{target}/allow/{initiator}", api.WebAdmin, false},
	{"POST /v1/backups", api.WebAdmin, false},
	{"DELETE /v1/backups/{name}", api.WebAdmin, false},
}

// bodyChecks reject options of allowed routes that browsers must not use.
var bodyChecks = map[string]func([]byte) error{"POST /v1/backups": checkBackupBody}

// checkBackupBody rejects an attached backup, and one that opens a port and returns keys for it.
func checkBackupBody(body []byte) error {
	var b api.BeginBackup
	if err := json.Unmarshal(body, &b); err != nil {
		return err
	}
	if b.Attached || b.Listen != "" {
		return errors.New("a backup with attached or listen is begun with lunarctl")
	}
	return nil
}

// Patterns returns the patterns of the control API's routes that browsers may call.
func Patterns() []string {
	out := make([]string, len(allowedRoutes))
	for i := range allowedRoutes {
		out[i] = allowedRoutes[i].pattern
	}
	return out
}
