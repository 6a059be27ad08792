package webconsole

import (
	"context"
	"net"
	"net/http"

	"lunar/appliance/config"
	"lunar/appliance/control/web"
)

// sharedPort is the port of the remote API, and the console that it offers while sharesPort holds.
type sharedPort struct {
	at      net.Addr
	certs   *web.Certificates
	console *web.Console
}

// SharePort tells the console of the remote API's port. The returned function gives the console's
// handler while the console has that address, and otherwise nil.
func (w *Service) SharePort(calls http.Handler, at net.Addr, certs *web.Certificates) (func() http.Handler, error) {
	site, err := w.newSite(calls, true)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.shared = &sharedPort{at: at, certs: certs, console: site}
	return func() http.Handler {
		if !w.sharesPort() {
			return nil
		}
		return site.Handler()
	}, nil
}

// sharesPort reports whether the remote API listens for the console.
func (w *Service) sharesPort() bool { return config.SameListener(*w.apiAddress.Load(), w.Address()) }

// SetAPIAddress tells the console the remote API's address before Serve runs.
func (w *Service) SetAPIAddress(address string) { w.apiAddress.Store(&address) }

// apiMove asks Serve to make way for the remote API.
type apiMove struct {
	address string
	move    func() string
	done    chan struct{}
}

// WhileAPIMoves calls move, which moves the remote API to address and returns the address that it has afterwards.
// If either address is the console's, the console gives up its port meanwhile and its sessions end.
func (w *Service) WhileAPIMoves(ctx context.Context, address string, move func() string) error {
	m := apiMove{address: address, move: move, done: make(chan struct{})}
	select {
	case w.apiMoves <- m:
		<-m.done
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// moveAPI carries out a move, and reports whether it has stopped the console.
func (w *Service) moveAPI(m apiMove, stop func()) (stopped bool) {
	stopped = w.sharesPort() || config.SameListener(m.address, w.Address())
	if stopped {
		w.endSessions()
		stop()
	}
	w.SetAPIAddress("") // the console must not appear at the new address by mistake
	w.mu.Lock()
	w.shared = nil
	w.mu.Unlock()
	w.SetAPIAddress(m.move())
	return stopped
}
