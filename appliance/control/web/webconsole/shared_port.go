package webconsole

import (
	"net"
	"net/http"

	"lunar/appliance/control/web"
)

// SharePort leaves listening to the remote API, which gets the console's handler from the returned
// function. It must be called before Serve.
func (w *Service) SharePort() func(calls http.Handler, at net.Addr, certs *web.Certificates) (http.Handler, error) {
	w.sharesPort = true
	return func(calls http.Handler, at net.Addr, certs *web.Certificates) (http.Handler, error) {
		site, err := w.newSite(calls)
		if err != nil {
			return nil, err
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.console, w.certs, w.addr = site, certs, at
		return site.Handler(), nil
	}
}

// usesTLS reports whether browsers reach the console over TLS.
func (w *Service) usesTLS() bool { return w.sharesPort || w.config.TLS() }
