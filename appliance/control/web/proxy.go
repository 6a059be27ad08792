package web

import (
	"net/http"
	"time"

	"lunar/appliance/api"
)

// nameLogEvery bounds the log lines about refused host names: anybody can send such a request.
const nameLogEvery = 10 * time.Second

// refuseHost answers a request that reached a console without TLS by a foreign name.
func (c *Console) refuseHost(w http.ResponseWriter, r *http.Request) {
	c.refuseName(w, r, http.StatusMisdirectedRequest,
		api.Errorf(codeForbidden, "%.100q is not a name of this machine's loopback address", r.Host).
			WithHint("use http://localhost, or set web.address to a network address, which is served over TLS; a "+
				"reverse proxy has to serve HTTPS and send `Host: localhost`"))
}

// refuseOrigin answers a change that a page of another origin asked for. Over plain HTTP browsers
// send no Sec-Fetch-Site, so the console's own page looks like one when a proxy replaces Host.
func (c *Console) refuseOrigin(w http.ResponseWriter, r *http.Request) {
	c.refuseName(w, r, http.StatusForbidden,
		api.Errorf(codeForbidden, "the page is from %.100q, but the console was reached as %.100q",
			r.Header.Get("Origin"), r.Host).
			WithHint("a reverse proxy has to serve the console over HTTPS and forward the browser's "+
				"Sec-Fetch-Site header; console.md in the manual has a configuration"))
}

func (c *Console) refuseName(w http.ResponseWriter, r *http.Request, status int, e *api.Error) {
	now, last := c.o.Now(), c.nameLogged.Load()
	if (last == nil || now.Sub(*last) >= nameLogEvery) && c.nameLogged.CompareAndSwap(last, &now) {
		c.o.Log.Warn("web request refused", "remote", r.RemoteAddr, "error", e)
	}
	c.refuse(w, status, e)
}
