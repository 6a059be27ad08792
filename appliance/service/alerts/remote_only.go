package alerts

import (
	"errors"
	"net/http"
	"net/url"
	"strings"

	"lunar/appliance/internal/localaddr"
)

var errLocalAddress = errors.New("a webhook from the console may not go to a loopback or link-local address")

// namesLocalHost reports whether a URL shows by itself that it is local.
func namesLocalHost(text string) bool {
	u, err := url.Parse(strings.TrimSpace(text))
	return err == nil && localaddr.IsHost(u.Hostname())
}

// keepRemote makes a transport refuse the local addresses to which r's host resolves. A proxy is root's choice, and
// may be local.
func keepRemote(t *http.Transport, r *http.Request) {
	if proxy, _ := t.Proxy(r); proxy != nil {
		return
	}
	t.DialContext = localaddr.RefusingDialer(errLocalAddress).DialContext
}
