package web

import (
	"net/http"
	"strings"

	"lunar/appliance/api"
)

// authorSuffix follows a user's name in the logs.
const authorSuffix = " in the web console"

// audit records a request that the console answers itself; the control API records the others. user
// is empty unless there is such an account, because a password may be typed in place of a name.
func (c *Console) audit(r *http.Request, user string, result api.Code) {
	if c.o.Audit == nil {
		return
	}
	if user != "" {
		user += authorSuffix
	}
	c.o.Audit(api.AuditEntry{
		By: user, Via: api.ViaConsole, From: r.RemoteAddr,
		Call: r.Method + " " + strings.TrimPrefix(r.URL.Path, apiPrefix), Result: string(result),
	})
}
