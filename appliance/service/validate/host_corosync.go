package validate

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// corosyncLink is one of corosync's networks.
type corosyncLink struct {
	Number    int      `json:"number"`
	Addresses []string `json:"addresses,omitempty"` // of its members; names that /etc/hosts lacks are left out

	priority int
}

const maxCorosyncLinks = 8

// readCorosync returns the links in the order in which corosync tries them: by priority, and then by number.
func readCorosync(files *hostFiles) (links []corosyncLink) {
	conf, hosts := parseSections(files.text("etc/corosync/corosync.conf")), files.text("etc/hosts")
	for number := range maxCorosyncLinks {
		link, exists := corosyncLink{Number: number, priority: 1}, false
		for _, node := range conf.find("nodelist", "node") {
			if name := node.value(fmt.Sprintf("ring%d_addr", number)); name != "" {
				link.Addresses, exists = append(link.Addresses, addressesOf(name, hosts)...), true
			}
		}
		for _, s := range conf.find("totem", "interface") {
			priority, err := strconv.Atoi(s.value("knet_link_priority"))
			if err == nil && cmp.Or(s.value("linknumber"), s.value("ringnumber"), "0") == strconv.Itoa(number) {
				link.priority = priority
			}
		}
		if exists {
			links = append(links, link)
		}
	}
	slices.SortStableFunc(links, func(a, b corosyncLink) int { return cmp.Compare(b.priority, a.priority) })
	return links
}

// addressesOf resolves an address or a name by the text of /etc/hosts.
func addressesOf(name, hosts string) (addresses []string) {
	if _, err := netip.ParseAddr(name); err == nil {
		return []string{name}
	}
	for line := range strings.Lines(hosts) {
		line, _, _ = strings.Cut(line, "#")
		if fields := strings.Fields(line); len(fields) > 1 && slices.Contains(fields[1:], name) {
			addresses = append(addresses, fields[0])
		}
	}
	return addresses
}
