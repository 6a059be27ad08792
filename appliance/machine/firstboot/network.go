package firstboot

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/machine/netconfig"
)

// linkConfig configures one interface or all. In text form, semicolons or newlines separate links,
// and commas or spaces separate their parts: dhcp, ADDRESS/LENGTH, interface=NAME, mac=MAC,
// gateway=ADDRESS, dns=ADDRESS, mtu=N.
type linkConfig netconfig.BootLink

var interfaceForm = regexp.MustCompile(`^[A-Za-z0-9._*?-]{1,32}$`)

func checkNetwork(s string) error {
	_, err := parseNetwork(s)
	return err
}

func parseNetwork(s string) (links []linkConfig, err error) {
	for _, text := range strings.FieldsFunc(s, func(r rune) bool { return r == ';' || r == '\n' }) {
		l, err := parseLink(text)
		if err != nil {
			return nil, err
		}
		if l != nil {
			links = append(links, *l)
		}
	}
	if len(links) == 0 {
		return nil, errors.New(
			"it specifies no network: use dhcp, or for one interface 192.0.2.10/24,gateway=192.0.2.1,dns=192.0.2.53")
	}
	for i := range links {
		for j := range i {
			if links[i].Name == links[j].Name && links[i].MAC == links[j].MAC {
				return nil, errors.New("it has two entries for the same interface: specify interface= or mac= in each")
			}
		}
	}
	return links, nil
}

func parseLink(text string) (*linkConfig, error) {
	words := fields(text)
	if len(words) == 0 {
		return nil, nil
	}
	var l linkConfig
	for _, word := range words {
		if err := l.parseWord(word); err != nil {
			return nil, err
		}
	}
	if !l.DHCP && len(l.Addresses) == 0 {
		return nil, fmt.Errorf("%q has neither dhcp nor an address such as 192.0.2.10/24", strings.TrimSpace(text))
	}
	return &l, nil
}

func (l *linkConfig) parseWord(word string) (err error) {
	key, value, pair := strings.Cut(word, "=")
	switch {
	case word == "dhcp":
		l.DHCP = true
		return nil
	case !pair:
		return l.addAddress(word)
	case key == "interface":
		if !interfaceForm.MatchString(value) {
			return fmt.Errorf("interface=%s is not a valid interface name", value)
		}
		l.Name = value
		return nil
	case key == "mac":
		mac, err := net.ParseMAC(value)
		if err != nil {
			return fmt.Errorf("mac=%s is not a valid Ethernet address", value)
		}
		l.MAC = mac.String()
		return nil
	case key == "gateway":
		return appendAddress(&l.Gateways, word, value)
	case key == "dns":
		return appendAddress(&l.DNS, word, value)
	case key == "mtu":
		if l.MTU, err = strconv.Atoi(value); err != nil || l.MTU < 576 || l.MTU > 65535 {
			return fmt.Errorf("mtu=%s must be from 576 to 65535", value)
		}
		return nil
	}
	return fmt.Errorf("%q is not a known option: use dhcp, ADDRESS/LENGTH, interface=, mac=, gateway=, dns=, mtu=",
		word)
}

func (l *linkConfig) addAddress(word string) error {
	p, err := netip.ParsePrefix(word)
	if err != nil {
		return fmt.Errorf("%q is not an address with a prefix length, such as 192.0.2.10/24", word)
	}
	if !p.Addr().IsValid() || p.Addr().IsMulticast() || p.Addr().IsUnspecified() || p.Addr().IsLoopback() {
		return fmt.Errorf("%s cannot be a machine's address", word)
	}
	l.Addresses = append(l.Addresses, p.String())
	return nil
}

func appendAddress(to *[]string, word, value string) error {
	a, err := netip.ParseAddr(value)
	if err != nil {
		return fmt.Errorf("%s is not a valid address", word)
	}
	*to = append(*to, a.String())
	return nil
}

// Network returns the manager of the machine's network.
func (m *Machine) Network() *netconfig.Manager {
	return netconfig.NewManager(netconfig.Directories{State: m.State, Run: m.Run, Systemd: m.Systemd})
}

// bootLinks parses the setting Network. An address without an interface requires a machine with exactly one.
func (m *Machine) bootLinks(text string) (out []netconfig.BootLink, err error) {
	links, err := parseNetwork(cmp.Or(text, "dhcp"))
	for _, l := range links {
		if l.Name == "" && l.MAC == "" && len(l.Addresses) > 0 {
			cards := m.Links()
			if len(cards) != 1 {
				return nil, fmt.Errorf(
					"there are %d Ethernet interfaces (%s): select the interface for %s with interface= or mac=",
					len(cards), strings.Join(cards, ", "), l.Addresses[0])
			}
			l.Name = cards[0]
		}
		out = append(out, netconfig.BootLink(l))
	}
	return out, err
}

// applyNetwork applies the settings Network and NTP. It falls back to DHCP if Network does not fit the machine.
func (m *Machine) applyNetwork(s Settings, entered []string, r *Report) error {
	links, err := m.bootLinks(s[Network])
	if err != nil {
		problems := map[string]string{}
		maps.Copy(problems, r.Problems)
		problems[Network] = err.Error() + "; DHCP until then"
		r.Problems = problems
		links, _ = m.bootLinks("dhcp")
	}
	notes, err := m.Network().Configure(netconfig.BootSettings{Network: s[Network], Links: links, NTP: fields(s[NTP])},
		netconfig.Reset{Network: slices.Contains(entered, Network), NTP: slices.Contains(entered, NTP)})
	r.Notes = append(r.Notes, notes...)
	return err
}
