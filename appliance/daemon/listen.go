package daemon

import (
	"fmt"
	"net"
	"slices"

	"lunar/appliance/internal/listen"
)

// listenerSet holds the daemon's listening sockets.
type listenerSet struct {
	portals   []net.Listener
	activated bool // the portals came from systemd
	api       net.Listener
	metrics   net.Listener // nil if metrics are off
}

func (l *listenerSet) close() {
	for _, p := range append(slices.Clone(l.portals), l.api, l.metrics) {
		if p != nil {
			_ = p.Close()
		}
	}
}

// listen opens every socket, or none. TCP sockets that systemd hands in take the place of the
// configured portals.
func (d *Daemon) listen() (*listenerSet, error) {
	l := &listenerSet{}
	if err := d.openListeners(l); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

// openListeners fills l. After a failure the caller must close l.
func (d *Daemon) openListeners(l *listenerSet) (err error) {
	if l.portals, err = listen.ActivatedPortals(); err != nil {
		return err
	}
	l.activated = len(l.portals) > 0
	if !l.activated {
		if l.portals, err = listen.Portals(d.config.ISCSI.Portals); err != nil {
			return err
		}
	}
	if l.api, err = listen.Unix(d.config.Socket); err != nil {
		return err
	}
	if d.config.Metrics.Listen != "" {
		if l.metrics, err = net.Listen("tcp", d.config.Metrics.Listen); err != nil {
			return fmt.Errorf("metrics.listen: %w; choose another address in the configuration, or \"\" for none", err)
		}
	}
	return nil
}

func (l *listenerSet) portalAddresses() (out []net.Addr) {
	for _, portal := range l.portals {
		out = append(out, portal.Addr())
	}
	return out
}
