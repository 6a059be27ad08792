package site

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/internal/listen"
	"lunar/netft/network"
)

// Limits of addresses.
const (
	maxAddresses      = 64  // of a site
	maxTokenAddresses = 16  // in a token, and from the administrator
	maxAddress        = 128 // bytes; a token must fit the line of a terminal
	maxNodeName       = 63
)

var hostName = regexp.MustCompile(`^([A-Za-z0-9_-]+\.)*[A-Za-z][A-Za-z0-9_-]*\.?$`)

// parseAddress returns HOST[:PORT] as HOST:PORT.
func parseAddress(text string) (string, error) {
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = strings.TrimSuffix(strings.TrimPrefix(text, "["), "]"), config.ReplicationPort
	}
	valid := hostName.MatchString(host)
	if ip, err := netip.ParseAddr(host); err == nil {
		ip = ip.Unmap()
		host, valid = ip.String(), ip.Zone() == "" && (ip.IsGlobalUnicast() || ip.IsLoopback())
	}
	number, err := strconv.ParseUint(port, 10, 16)
	address := net.JoinHostPort(host, strconv.FormatUint(number, 10))
	if !valid || err != nil || number == 0 || len(address) > maxAddress {
		return "", api.Errorf(api.Invalid, "%.60q is not a valid site address", text).
			WithHint("write it as HOST or HOST:PORT, such as 203.0.113.7 or dr.example.org:%s", config.ReplicationPort)
	}
	return address, nil
}

func parseAddresses(texts []string) (addresses []string, _ error) {
	if len(texts) > maxTokenAddresses {
		return nil, api.Errorf(api.Invalid, "specify at most %d addresses", maxTokenAddresses)
	}
	for _, text := range texts {
		address, err := parseAddress(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return addresses, nil
}

// usableAddresses returns what may be stored of the addresses that a site has told from IP:PORT. Only a site on this
// machine can be reached by loopback.
func usableAddresses(told []records.SiteAddress, from string) (usable []records.SiteAddress) {
	for _, a := range told[:min(len(told), maxAddresses)] {
		address, err := parseAddress(a.Address)
		if err == nil && len(a.Node) <= maxNodeName && (isLoopback(from) || !isLoopback(address)) {
			usable = append(usable, records.SiteAddress{Address: address, Node: a.Node})
		}
	}
	return usable
}

func isLoopback(address string) bool {
	at, err := netip.ParseAddrPort(address)
	return err == nil && at.Addr().IsLoopback()
}

func withoutNodes(addresses []string) (out []records.SiteAddress) {
	for _, address := range addresses {
		out = append(out, records.SiteAddress{Address: address})
	}
	return out
}

func addressTexts(addresses []records.SiteAddress) []string {
	out := make([]string, len(addresses))
	for i := range addresses {
		out[i] = addresses[i].Address
	}
	return out
}

// listenerAddresses returns where another machine may reach a listener. Loopback addresses count only if there
// is no other.
func listenerAddresses(at *net.TCPAddr) []string {
	ips := slices.DeleteFunc(listen.URLAddresses(at), isClusterAddress())
	if slices.ContainsFunc(ips, net.IP.IsGlobalUnicast) {
		ips = slices.DeleteFunc(ips, net.IP.IsLoopback)
	}
	var out []string
	for _, ip := range ips[:min(len(ips), maxAddresses)] {
		out = append(out, net.JoinHostPort(ip.String(), strconv.Itoa(at.Port)))
	}
	return out
}

// isClusterAddress returns a test for the address that the cluster has assigned, which only its nodes can reach.
func isClusterAddress() func(net.IP) bool {
	var assigned []net.Addr
	if device, err := net.InterfaceByName(network.ClusterInterface); err == nil {
		assigned, _ = device.Addrs() // without them, a site tries one address in vain
	}
	return func(ip net.IP) bool {
		return slices.ContainsFunc(assigned, func(a net.Addr) bool {
			n, ok := a.(*net.IPNet)
			return ok && n.IP.Equal(ip)
		})
	}
}

// nodeNames returns this node and the others, sorted.
func (s *Service) nodeNames(others []records.Member) []string {
	names := []string{s.deps.Node}
	for i := range others {
		names = append(names, others[i].Name)
	}
	slices.Sort(names)
	return names
}

// ownAddresses returns the addresses that a site is told. Each node's first comes before any node's second, so that
// a limit spares as many nodes as it can. Nodes that are down count, since they may return.
func (s *Service) ownAddresses(view *pairingView, terms *records.SiteTerms) (out []records.SiteAddress) {
	if len(terms.Advertise) > 0 {
		return withoutNodes(terms.Advertise)
	}
	nodes := s.nodeNames(s.deps.Nodes.All())
	for i := range maxAddresses {
		for _, node := range nodes {
			if l := view.Listeners[node]; l != nil && i < len(l.Addresses) && len(out) < maxAddresses {
				out = append(out, records.SiteAddress{Address: l.Addresses[i], Node: node})
			}
		}
	}
	return out
}
