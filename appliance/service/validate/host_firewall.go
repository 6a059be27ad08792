package validate

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"lunar/netft/network"
)

// firewallFacts is what Proxmox's firewall lets in to a host.
type firewallFacts struct {
	Rules         []firewallRule `json:"rules,omitempty"`   // the first that matches decides
	Accepts       bool           `json:"accepts,omitempty"` // if none matches
	HeartbeatPort uint16         `json:"heartbeatPort"`
}

// firewallRule is an inbound rule. An empty field matches everything.
type firewallRule struct {
	Accepts  bool            `json:"accepts,omitempty"`
	Protocol string          `json:"protocol,omitempty"`
	Ports    string          `json:"ports,omitempty"` // such as 22,3343:3346
	Sources  [][2]netip.Addr `json:"sources,omitempty"`
	Except   [][2]netip.Addr `json:"except,omitempty"` // among the sources
}

// admits reports whether a packet from the address reaches the port.
func (f *firewallFacts) admits(from netip.Addr, protocol string, port uint16) bool {
	has := func(r [2]netip.Addr) bool { return r[0].Compare(from) <= 0 && from.Compare(r[1]) <= 0 }
	for _, r := range f.Rules {
		if cmp.Or(r.Protocol, protocol) == protocol && (r.Ports == "" || listsPort(r.Ports, port)) &&
			(len(r.Sources) == 0 || slices.ContainsFunc(r.Sources, has)) && !slices.ContainsFunc(r.Except, has) {
			return r.Accepts
		}
	}
	return f.Accepts
}

func listsPort(list string, port uint16) bool {
	names := strings.NewReplacer("iscsi-target", "3260", "nbd", "10809") // of /etc/services
	for item := range strings.SplitSeq(names.Replace(list), ",") {
		first, last, _ := strings.Cut(item, ":")
		low, _ := strconv.Atoi(first)
		high, _ := strconv.Atoi(cmp.Or(last, first))
		if low <= int(port) && int(port) <= high {
			return true
		}
	}
	return false
}

// firewallFile has the words of each line, in lower case, by section: "rules", "group NAME", "ipset NAME".
type firewallFile map[string][][]string

func parseFirewall(text string) firewallFile {
	out, section := firewallFile{}, ""
	for line := range strings.Lines(strings.ToLower(text)) {
		line, _, _ = strings.Cut(line, "#")
		if words := strings.Fields(line); len(words) > 0 && words[0][0] == '[' {
			section = strings.Trim(strings.Join(words, " "), "[]")
		} else if len(words) > 0 {
			out[section] = append(out[section], words)
		}
	}
	return out
}

// lookUp returns the word after key in a section of options or aliases.
func (f firewallFile) lookUp(section, key string) (value string) {
	for _, words := range f[section] {
		if len(words) > 1 && words[0] == key {
			value = words[1]
		}
	}
	return value
}

// readFirewall returns nil unless Proxmox's firewall is on for this host.
func readFirewall(files *hostFiles, heartbeatPort uint16) *firewallFacts {
	cluster := parseFirewall(files.text("etc/pve/firewall/cluster.fw"))
	host := parseFirewall(files.text("etc/pve/local/host.fw"))
	if cmp.Or(cluster.lookUp("options", "enable:"), "0") == "0" || host.lookUp("options", "enable:") == "0" {
		return nil
	}
	out := &firewallFacts{Accepts: cluster.lookUp("options", "policy_in:") == "accept", HeartbeatPort: heartbeatPort}
	for _, words := range slices.Concat(host["rules"], cluster["rules"]) {
		lines := [][]string{words}
		if len(words) > 1 && words[0] == "group" {
			lines = nil
			for _, inner := range cluster["group "+words[1]] {
				lines = append(lines, slices.Concat(inner, words[2:]))
			}
		}
		for _, line := range lines {
			if rule, ok := cluster.inboundRule(line); ok {
				out.Rules = append(out.Rules, rule)
			}
		}
	}
	return out
}

// inboundRule parses a line. It leaves out rules that are disabled or cannot concern Lunar, as those of macros do
// not. A rule for one interface or destination counts if it accepts, since it may be the one that packets take.
func (f firewallFile) inboundRule(words []string) (rule firewallRule, ok bool) {
	if len(words) < 2 || words[0] != "in" || strings.Contains(words[1], "(") {
		return rule, false
	}
	rule.Accepts, ok = words[1] == "accept", true
	for i := 2; i+1 < len(words); i += 2 {
		switch value := words[i+1]; strings.TrimLeft(words[i], "-") {
		case "p", "proto":
			rule.Protocol = value
		case "dport":
			rule.Ports = value
		case "source":
			rule.Sources, rule.Except = f.sources(value)
			ok = ok && len(rule.Sources) > 0
		case "i", "dest", "sport":
			// Packets for a cluster address arrive at a real interface, never at the one that has the address.
			ok = ok && rule.Accepts && value != network.ClusterInterface
		}
	}
	return rule, ok
}

// sources resolves an IP set, an alias, or a list of addresses, subnets and ranges.
func (f firewallFile) sources(text string) (ranges, except [][2]netip.Addr) {
	items := strings.Split(text, ",")
	if set, isSet := strings.CutPrefix(text, "+"); isSet {
		items = nil
		for _, words := range f["ipset "+strings.TrimPrefix(set, "dc/")] {
			items = append(items, strings.Join(words, ""))
		}
	}
	for _, item := range items {
		name, excepted := strings.CutPrefix(item, "!")
		switch r, ok := parseRange(cmp.Or(f.lookUp("aliases", strings.TrimPrefix(name, "dc/")), name)); {
		case ok && excepted:
			except = append(except, r)
		case ok:
			ranges = append(ranges, r)
		}
	}
	return ranges, except
}

// parseRange returns the first and last address of an address, a subnet or a range.
func parseRange(text string) (r [2]netip.Addr, ok bool) {
	if p, err := netip.ParsePrefix(text); err == nil {
		last := p.Addr().AsSlice()
		for bit := p.Bits(); bit < 8*len(last); bit++ {
			last[bit/8] |= 0x80 >> (bit % 8)
		}
		r[0] = p.Masked().Addr()
		r[1], ok = netip.AddrFromSlice(last)
		return r, ok
	}
	first, last, _ := strings.Cut(text, "-")
	r[0], _ = netip.ParseAddr(first)
	r[1], _ = netip.ParseAddr(cmp.Or(last, first))
	return r, r[0].IsValid() && r[1].IsValid()
}
