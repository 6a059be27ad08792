package iscsi

import (
	"net"
	"net/netip"
)

// PortalChooser returns the portals that SendTargets lists for an initiator that has connected to the
// address called. listed has the server's own portals and then those of SetPeers, and may be modified.
// The function runs on a lane, so it must not block.
type PortalChooser func(called netip.Addr, listed []Peer) []Peer

// SetPortalChooser lets choose decide which portals SendTargets lists. With nil it lists all.
func (s *Server) SetPortalChooser(choose PortalChooser) { s.chooser.Store(&choose) }

// discoveredPortals returns the portals for an initiator that has connected to local.
func (s *Server) discoveredPortals(local net.Addr) []Peer {
	var listed []Peer
	for _, p := range *s.listeners.Load() {
		listed = append(listed, Peer{Address: p.address(local), Group: p.group()})
	}
	listed = append(listed, *s.peers.Load()...)
	called, isTCP := local.(*net.TCPAddr)
	if choose := s.chooser.Load(); choose != nil && *choose != nil && isTCP {
		return (*choose)(called.AddrPort().Addr().Unmap(), listed)
	}
	return listed
}

// PortalFilter returns the portals that a discovery session is given for one target. portals is the result of the
// PortalChooser, and must not be modified. The function runs on a lane, so it must not block.
type PortalFilter func(target string, portals []Peer) []Peer

// SetPortalFilter lets filter narrow the portals of each target. It does not restrict logins. With nil all targets have
// the same portals.
func (s *Server) SetPortalFilter(filter PortalFilter) { s.filter.Store(&filter) }
