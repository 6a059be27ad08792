package netconfig

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/dnsname"
)

const (
	maxInterfaces = 64
	maxListItems  = 32   // in each list of the settings
	minMTU        = 1280 // of IPv6, which cluster traffic uses
	maxMTU        = 65535
	maxVLANID     = 4094
)

var (
	namePattern   = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]{0,14}$`)
	reservedNames = []string{"lo", "lunar0", "all", "default", "bonding_masters"}
)

// trim removes what pasting adds around a value.
func trim(text string) string { return strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")) }

// parseList replaces a list by the canonical forms of its items, without duplicates.
func parseList[T comparable](what string, list *[]T, parse func(T) (T, error)) error {
	if len(*list) > maxListItems {
		return fmt.Errorf("at most %d %s are allowed", maxListItems, what)
	}
	var out []T
	for _, item := range *list {
		parsed, err := parse(item)
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		if !slices.Contains(out, parsed) {
			out = append(out, parsed)
		}
	}
	*list = out
	return nil
}

func parseName(text string) (string, error) {
	name := trim(text)
	if !namePattern.MatchString(name) {
		return "", fmt.Errorf("%.40q is not an interface name: use a letter and up to 14 letters, digits, dots, "+
			"hyphens or underscores", text)
	}
	if slices.Contains(reservedNames, name) {
		return "", fmt.Errorf("the interface name %s is reserved", name)
	}
	return name, nil
}

func isUnicast(a netip.Addr) bool {
	return (a.IsGlobalUnicast() || a.IsLinkLocalUnicast()) && a.Zone() == "" && !a.Is4In6()
}

func parseIP(text string) (string, error) {
	a, err := netip.ParseAddr(trim(text))
	if err != nil || !isUnicast(a) {
		return "", fmt.Errorf("%.60q is not the IP address of another machine, such as 192.0.2.1", text)
	}
	return a.String(), nil
}

func parseAddress(text string) (string, error) {
	p, err := netip.ParsePrefix(trim(text))
	a := p.Addr()
	switch {
	case err != nil || p.Bits() == 0:
		return "", fmt.Errorf("%.60q is not an address with a prefix length, such as 192.0.2.10/24", text)
	case !isUnicast(a) || a.Is6() && a.IsLinkLocalUnicast():
		return "", fmt.Errorf("%s cannot be assigned to an interface", p)
	case a.Is4() && p.Bits() < 31 && (p == p.Masked() || !p.Contains(a.Next())):
		return "", fmt.Errorf("%s is the network or broadcast address of its subnet", p)
	}
	return p.String(), nil
}

func parseDomain(text string) (string, error) {
	name := trim(text)
	if !dnsname.Valid(name) {
		return "", fmt.Errorf("%.60q is not a DNS name", text)
	}
	return name, nil
}

func parseHost(text string) (string, error) {
	if name, err := parseDomain(text); err == nil {
		return name, nil
	}
	if address, err := parseIP(text); err == nil {
		return address, nil
	}
	return "", fmt.Errorf("%.60q is neither a host name nor the IP address of another machine", text)
}

func parseRoute(r api.StaticRoute) (api.StaticRoute, error) {
	to, err := netip.ParsePrefix(trim(r.To))
	if err != nil || to != to.Masked() {
		return r, fmt.Errorf("%.60q is not a subnet, such as 198.51.100.0/24", r.To)
	}
	r.To = to.String()
	if r.Via == "" {
		return r, nil
	}
	r.Via, err = parseIP(r.Via)
	if err == nil && netip.MustParseAddr(r.Via).Is4() != to.Addr().Is4() {
		err = fmt.Errorf("%s and its gateway %s differ in IP version", r.To, r.Via)
	}
	return r, err
}

// parseInterface validates one interface by itself, and returns its canonical form.
func parseInterface(s api.InterfaceSettings) (_ api.InterfaceSettings, err error) {
	if s.Name, err = parseName(s.Name); err != nil {
		return s, err
	}
	switch {
	case s.MTU != 0 && (s.MTU < minMTU || s.MTU > maxMTU):
		err = fmt.Errorf("the MTU must be from %d to %d", minMTU, maxMTU)
	case s.Bond != nil && s.VLAN != nil:
		err = errors.New("an interface cannot be both a bond and a VLAN")
	case s.Bond != nil:
		s.Bond, err = parseBond(*s.Bond)
	case s.VLAN != nil:
		s.VLAN, err = parseVLAN(*s.VLAN)
	}
	err = cmp.Or(err, parseList("addresses", &s.Addresses, parseAddress), parseList("gateways", &s.Gateways, parseIP),
		parseList("routes", &s.Routes, parseRoute), parseList("name servers", &s.DNS, parseIP))
	if err == nil {
		err = checkGateways(s)
	}
	if err != nil {
		return s, fmt.Errorf("%s: %w", s.Name, err)
	}
	return s, nil
}

func parseBond(bond api.BondSettings) (*api.BondSettings, error) {
	if bond.Mode != api.BondActiveBackup && bond.Mode != api.BondLACP {
		return nil, fmt.Errorf("the bond mode %.40q is neither %s nor %s",
			bond.Mode, api.BondActiveBackup, api.BondLACP)
	}
	if len(bond.Members) == 0 {
		return nil, errors.New("a bond needs at least one member")
	}
	return &bond, parseList("members", &bond.Members, parseName)
}

func parseVLAN(vlan api.VLANSettings) (_ *api.VLANSettings, err error) {
	if vlan.ID < 1 || vlan.ID > maxVLANID {
		return nil, fmt.Errorf("the VLAN ID must be from 1 to %d", maxVLANID)
	}
	if vlan.Parent, err = parseName(vlan.Parent); err != nil {
		return nil, fmt.Errorf("parent: %w", err)
	}
	return &vlan, nil
}

// checkGateways refuses a gateway that the interface cannot reach. networkd would silently omit its route.
func checkGateways(s api.InterfaceSettings) error {
	gateways := slices.Clone(s.Gateways)
	for _, r := range s.Routes {
		if r.Via != "" {
			gateways = append(gateways, r.Via)
		}
	}
	for _, text := range gateways {
		gateway := netip.MustParseAddr(text)
		reachable := s.DHCP || gateway.Is6() && gateway.IsLinkLocalUnicast()
		for _, address := range s.Addresses {
			if hostOf(address) == text {
				return fmt.Errorf("the gateway %s is the interface's own address", text)
			}
			reachable = reachable || netip.MustParsePrefix(address).Contains(gateway)
		}
		if !reachable {
			return fmt.Errorf("the gateway %s is in none of the interface's subnets", text)
		}
	}
	return nil
}

// hostOf returns an address without its prefix length.
func hostOf(address string) string {
	host, _, _ := strings.Cut(address, "/")
	return host
}
