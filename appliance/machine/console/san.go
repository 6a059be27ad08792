package console

import (
	"strings"

	"lunar/appliance/api"
)

// collectSAN adds the names that an array must admit, and the portals. Portals in the same state share an entry.
func (m *Machine) collectSAN(s *machineStatus) {
	san := m.SAN()
	s.initiator = san.Initiator
	var ports []string
	for _, p := range san.FibreChannel {
		ports = append(ports, p.WWPN+" "+p.State)
	}
	s.wwpns = strings.Join(ports, ", ")
	if san.Fault != "" {
		s.alarm("SAN: %s", san.Fault)
	}
	byState, cause := map[string][]string{}, ""
	for _, c := range san.Connections {
		for _, p := range c.Portals {
			byState[p.State] = append(byState[p.State], p.Address)
			if p.State == api.SANFailed && p.Reason != cause {
				cause = p.Reason
				s.alarm("SAN %s: %s", p.Address, cause)
			}
		}
	}
	for _, state := range []string{api.SANFailed, api.SANConnecting, api.SANConnected} {
		if portals := byState[state]; len(portals) > 0 {
			s.portals = append(s.portals, state+": "+strings.Join(portals, ", "))
		}
	}
}
