package web

import (
	"encoding/json"
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
)

// allowedRoute is a route of the control API that browsers may call.
type allowedRoute struct {
	pattern string
	role    string // the role that it requires
	stream  bool   // the response is long-lived
}

// allowedRoutes returns those of the control API's routes that browsers can reach.
func allowedRoutes(all []server.Route) (allowed []allowedRoute) {
	for _, rt := range all {
		if a := rt.Access(); a.ConsoleRole != "" {
			allowed = append(allowed, allowedRoute{pattern: rt.Pattern, role: a.ConsoleRole, stream: a.LongLived})
		}
	}
	return allowed
}

// bodyChecks reject options of allowed routes that browsers must not use.
var bodyChecks = map[string]func([]byte) error{
	"POST /v1/backups":               checkBackupBody,
	"PUT /v1/alerts/channels/{name}": checkChannelBody,
}

// checkChannelBody rejects a webhook that could reach the services that trust whatever comes from the node itself.
func checkChannelBody(body []byte) error {
	var c api.SetAlertChannel
	if err := json.Unmarshal(body, &c); err != nil {
		return err
	}
	if c.URL != "" && !c.RemoteOnly {
		return errors.New("a webhook without remoteOnly must be added with lunarctl")
	}
	return nil
}

// checkBackupBody rejects an attached backup, and one that opens a port and returns keys for it.
func checkBackupBody(body []byte) error {
	var b api.BeginBackup
	if err := json.Unmarshal(body, &b); err != nil {
		return err
	}
	if b.Attached || b.Listen != "" {
		return errors.New("a backup with attached or listen must be started with lunarctl")
	}
	return nil
}
