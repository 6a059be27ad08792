package san

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// Summary returns the identities and the state of each portal, without the paths. It only reads small files.
func (m *Machine) Summary() api.SAN {
	out := api.SAN{Initiator: m.initiator(), HostNQN: m.hostNQN()}
	for _, dir := range glob(m.path("/sys/class/fc_host/host*")) {
		port := api.FibreChannelPort{WWPN: wwpn(dir), State: attribute(dir + "/port_state")}
		out.FibreChannel = append(out.FibreChannel, port)
	}
	connections, err := m.connections()
	if err != nil {
		out.Fault = err.Error()
	}
	if len(connections) > 0 {
		latest, sessions := m.portalStatuses(), m.sessions()
		for _, c := range connections {
			out.Connections = append(out.Connections, describe(c, latest, sessions))
		}
	}
	return out
}

func (m *Machine) status(ctx context.Context) api.SAN {
	out := m.Summary()
	out.Paths = withMultipathStates(ctx, m.paths(append(m.sessions(), m.remotePorts()...)))
	slices.SortFunc(out.Paths, func(a, b api.SANPath) int {
		return cmp.Or(cmp.Compare(a.WWID, b.WWID), cmp.Compare(a.Portal, b.Portal), cmp.Compare(a.Disk, b.Disk))
	})
	return out
}

func describe(c Connection, latest portalStatuses, sessions []session) api.SANConnection {
	out := api.SANConnection{
		Name: c.Name, Protocol: c.Protocol, Target: c.Target, ReadOnly: c.Name == bootName,
		CHAP: withoutSecrets(c.CHAP), DiscoveryCHAP: withoutSecrets(c.DiscoveryCHAP),
	}
	for _, address := range c.Portals {
		portal := api.SANPortal{Address: address, State: api.SANConnecting}
		r, tried := latest[resultKey(c, address)]
		if portal.Reason = portalFailure(c, address, r, sessions); portal.Reason != "" {
			portal.State = api.SANFailed
		} else if tried {
			portal.State = api.SANConnected
		}
		out.Portals = append(out.Portals, portal)
		for _, other := range r.Others {
			if !slices.Contains(c.Portals, other) && !slices.Contains(out.OtherPortals, other) {
				out.OtherPortals = append(out.OtherPortals, other)
			}
		}
	}
	return out
}

// portalFailure returns what is wrong with a portal, or "".
func portalFailure(c Connection, portal string, r portalStatus, sessions []session) string {
	if r.Failure != "" {
		return r.Failure
	}
	count := 0
	for _, s := range sessions {
		if s.owner == c.Name && s.portal == portal && !s.up {
			return "the session to " + s.target + " is down"
		}
		if s.owner == c.Name && (s.portal == portal || c.Name == bootName) {
			count++
		}
	}
	if count < r.Targets {
		return "a session has ended"
	}
	return ""
}

func withoutSecrets(c api.SANCredentials) *api.CHAP {
	if c.User == "" {
		return nil
	}
	return &api.CHAP{User: c.User, MutualUser: c.MutualUser}
}

// remotePorts lists the Fibre Channel ports that the machine sees.
func (m *Machine) remotePorts() (all []session) {
	for _, dir := range glob(m.path("/sys/class/fc_remote_ports/rport-*")) {
		host, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(dir), "rport-"), ":")
		all = append(all, session{
			protocol: api.SANFibreChannel, dir: dir, portal: wwpn(m.path("/sys/class/fc_host/host" + host)),
			target: wwpn(dir), up: attribute(dir+"/port_state") == "Online",
		})
	}
	return all
}

// wwpn returns a port's name with colons, as switches and arrays show it.
func wwpn(dir string) string {
	var pairs []string
	for pair := range slices.Chunk([]byte(strings.TrimPrefix(attribute(dir+"/port_name"), "0x")), 2) {
		pairs = append(pairs, string(pair))
	}
	return strings.Join(pairs, ":")
}
