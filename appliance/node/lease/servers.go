package lease

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/wire"
	"lunar/datapath/wire/mux"
	"lunar/datapath/wire/nbd"
	"lunar/netft/peerconn"
)

// The ports on cluster.address at which other nodes reach this node's coordinators.
const (
	LayoutPort = 3345  // layouts, by gRPC
	NBDPort    = 10809 // redirected I/O, by NBD or multiplexed
)

// serve starts the layout server and the NBD server.
func (m *Membership) serve(ctx context.Context) error {
	tls, err := m.mgr.deps.DB.ServerTLS()
	if err != nil {
		return err
	}
	m.layoutServer, err = wire.NewServer(wire.ServerOptions{
		TLS: tls, Lookup: m.mgr.failover.Lookup, Sentinels: coordinator.Sentinels(), Disconnected: m.mgr.checkDisconnected, Log: m.mgr.deps.Log,
		Timing:    m.mgr.WireTiming(),
		MayAttach: func(_ string, node protocol.NodeID, _ uint64) error { return m.mgr.RefuseOldNode(string(node)) },
	})
	if err != nil {
		return err
	}
	m.muxServer = mux.NewServer(m.mgr.deps.Redirected)
	m.nbdServer, err = nbd.NewServer(nbd.Options{
		TLS: tls, RequireTLS: true, Open: m.mgr.openForNode, Upgrade: m.muxServer.Accept, Log: m.mgr.deps.Log,
	})
	if err != nil {
		return err
	}
	m.hasServers.Store(true)
	if err := m.listen(ctx, LayoutPort, m.layoutServer.Serve); err != nil {
		return err
	}
	return m.listen(ctx, NBDPort, m.nbdServer.Serve)
}

func (mgr *Manager) openForNode(ctx context.Context, name string, peer nbd.Peer) (nbd.Export, error) {
	if err := mgr.RefuseOldNode(peer.Name); err != nil {
		return nil, err
	}
	return mgr.failover.OpenNBDExport(ctx, name, peer)
}

// listen opens a port on the cluster address and runs serve as a task of the membership.
func (m *Membership) listen(ctx context.Context, port int, serve func(net.Listener) error) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(m.mgr.deps.DB.Address(), strconv.Itoa(port)))
	if err != nil {
		return fmt.Errorf("listen for other nodes: %w", err)
	}
	m.Go(func() {
		if err := serve(peerconn.Listener{Listener: l}); err != nil && !errors.Is(err, nbd.ErrStopped) {
			m.mgr.deps.Log.Error("a server for other nodes failed", "address", l.Addr(), "error", err)
		}
	})
	return nil
}

func (m *Membership) stopServing(ctx context.Context) error {
	var errs []error
	if m.layoutServer != nil {
		errs = append(errs, m.layoutServer.Stop(ctx))
	}
	if m.nbdServer != nil {
		errs = append(errs, m.nbdServer.Stop(ctx), m.muxServer.Stop(ctx))
	}
	return errors.Join(errs...)
}

// EndServing ends the calls of other nodes to a term that is over.
func (mgr *Manager) EndServing(volumeID string, epoch uint64) {
	if m := mgr.Current(); m != nil && m.layoutServer != nil {
		m.layoutServer.End(volumeID, epoch)
	}
}

// EndRedirected ends the redirected I/O of another node to a volume, and waits for it.
func (m *Membership) EndRedirected(ctx context.Context, volumeID, node string) error {
	return m.nbdServer.End(ctx, volumeID, node)
}
