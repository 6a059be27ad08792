package validate

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/lease"
	"lunar/netft/network"
)

// hypervisors runs the checks for nodes that run guests. A cluster without one does not list them.
func (ck *clusterChecker) hypervisors() {
	hosts, unread := map[string]*hostFacts{}, []api.Check(nil)
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		switch h := ck.facts[name].Host; {
		case h == nil:
		case len(h.Unread) > 0:
			unread = append(unread, warning("on Proxmox VE, check that pve-cluster.service is running",
				"%s is not checked as a hypervisor: %s", name, strings.Join(h.Unread, "; ")))
		default:
			hosts[name] = h
		}
	}
	if len(unread) > 0 {
		ck.add("hypervisors", "", unread)
	}
	if len(hosts) == 0 {
		return
	}
	for _, c := range []struct {
		name, good string
		find       func(node string, h *hostFacts) []api.Check
	}{
		{"multipath", "guests' I/O prefers its own node, and waits while it has no path", multipathFindings},
		{"memory", "lunard does not wait for its own machine's writes", memoryFindings},
		{"disks", "neither LVM nor lunard scans the guests' disks", guestDiskFindings},
		{"watchdog", "lunard does not share a watchdog with watchdog-mux", watchdogFindings},
		{"corosync", "Lunar does not use the network that corosync prefers", ck.corosyncFindings},
		{"ha", "Proxmox's HA does not restart a voter when one network fails", ck.haFindings},
		{"firewall", "no Proxmox firewall blocks a Lunar port", ck.firewallFindings},
	} {
		var bad []api.Check
		for _, node := range slices.Sorted(maps.Keys(hosts)) {
			for _, found := range c.find(node, hosts[node]) {
				if !slices.Contains(bad, found) { // the hosts share some files
					bad = append(bad, found)
				}
			}
		}
		ck.add("hypervisors:"+c.name, c.good, bad)
	}
}

const installAdvice = "install the package lunar-hypervisor there"

// minFailSeconds keeps a host from repeating a write on another path while the first node may still execute it.
// docs/development/write-order.md has the sum.
const minFailSeconds = 5

func multipathFindings(node string, h *hostFacts) (bad []api.Check) {
	m := &h.Multipath
	if !m.Known {
		return []api.Check{warning(installAdvice, "multipath on %s has no settings for Lunar's LUNs", node)}
	}
	if m.Blacklisted != "" {
		bad = append(bad, failure("narrow that entry, or add an entry of the same type to blacklist_exceptions",
			"multipath on %s has Lunar's LUNs on its blacklist, by %s: guests get no second path",
			node, m.Blacklisted))
	}
	report := func(outcome api.Outcome, key, effect string) {
		s, advice := m.Settings[key], installAdvice+", and take "+key+" out of other sections for the vendor LUNAR"
		if s.Section == "overrides" || s.Section == "protocol" {
			to := "the SAN's WWIDs in the section multipaths"
			if key == "fast_io_fail_tmo" || key == "detect_prio" { // which that section does not take
				to = "the SAN's entry in the section devices"
			}
			advice = "move " + key + " from overrides to " + to + ", and run multipathd reconfigure"
		}
		bad = append(bad, api.Check{Outcome: outcome, Advice: advice, Found: fmt.Sprintf(
			"multipath on %s has %s %s for Lunar's LUNs: %s", node, key, cmp.Or(s.Value, "unset"), effect)})
	}
	if retry := m.Settings["no_path_retry"].Value; retry != "queue" {
		outcome := api.Failure
		if checks, _ := strconv.Atoi(retry); checks > 0 {
			outcome = api.Warning
		}
		report(outcome, "no_path_retry", "guests get I/O errors while no node answers")
	}
	limit := m.Settings["fast_io_fail_tmo"].Value
	if seconds, err := strconv.Atoi(limit); err == nil && seconds > 0 && seconds < minFailSeconds {
		report(api.Failure, "fast_io_fail_tmo", "a delayed write may be executed after its retry")
	} else if limit == "off" || limit == "0" {
		report(api.Warning, "fast_io_fail_tmo", "guests wait for minutes when lunard stops")
	}
	if m.Settings["skip_kpartx"].Value != "yes" {
		report(api.Warning, "skip_kpartx", "the host opens the guests' partitions")
	}
	for _, want := range [][2]string{
		{"detect_prio", "no"}, {"prio", "alua"}, {"prio_args", "exclusive_pref_bit"},
		{"path_grouping_policy", "group_by_prio"}, {"failback", "immediate"},
	} {
		if m.Settings[want[0]].Value != want[1] {
			report(api.Warning, want[0], "guests' I/O does not prefer the local node")
			break
		}
	}
	return bad
}

func memoryFindings(node string, h *hostFacts) []api.Check {
	if h.Flusher {
		return nil
	}
	return []api.Check{warning("run lunard with CAP_SYS_RESOURCE, as the packaged unit does",
		"lunard on %s is not an I/O flusher: under memory pressure, it may wait for writes to its own LUNs", node)}
}

func guestDiskFindings(node string, h *hostFacts) (bad []api.Check) {
	if h.LVMScans {
		bad = append(bad, warning("put "+lvmFilter+" first in global_filter of /etc/lvm/lvm.conf, and let no pattern "+
			"accept /dev/sd*, /dev/dm-* or /dev/mapper/*",
			"LVM on %s scans Lunar's LUNs: it would activate the guests' volume groups and keep their disks open",
			node))
	}
	if h.AllowsGuests {
		bad = append(bad, warning("name only the SAN's LUNs in [storage] devices there, and restart lunard",
			"lunard on %s may use any disk as a volume, even a guest's disk", node))
	}
	return bad
}

func watchdogFindings(node string, h *hostFacts) []api.Check {
	if h.SharedWatchdog == "" {
		return nil
	}
	return []api.Check{failure("set [fence] watchdog to another device, such as /dev/watchdog1, or to none",
		"%s of %s is also used by Proxmox's watchdog-mux: only the first to open it is protected",
		h.SharedWatchdog, node)}
}

func (ck *clusterChecker) corosyncFindings(_ string, h *hostFacts) (bad []api.Check) {
	if len(h.Corosync) == 0 {
		return nil
	}
	link := h.Corosync[0]
	if len(link.Addresses) == 0 {
		return []api.Check{warning("write addresses into corosync.conf, or the names into /etc/hosts",
			"the network of corosync's link %d is not known", link.Number)}
	}
	for _, w := range ck.view.Networks {
		inside := func(address string) bool { return inSubnets(address, w.Subnets) }
		if w.Role.Enabled() && slices.ContainsFunc(link.Addresses, inside) {
			bad = append(bad, warning(
				"give corosync a network of its own, with the role none: `lunarctl network set "+w.Name+" --role none`",
				"network %s carries corosync's link %d: Lunar's I/O there can cost hosts their quorum",
				w.Name, link.Number))
		}
	}
	return bad
}

// haFindings names voters that Proxmox's HA restarts all at once if corosync's only network fails.
func (ck *clusterChecker) haFindings(node string, h *hostFacts) []api.Check {
	if !h.ProxmoxHA || len(h.Corosync) > 1 || ck.member(node).EtcdID == 0 {
		return nil
	}
	return []api.Check{warning("give corosync a second link",
		"%s is a voter, and Proxmox's HA restarts it if corosync's only link fails: without quorum, all I/O stops",
		node)}
}

func (ck *clusterChecker) member(name string) records.Member {
	if i := slices.IndexFunc(ck.members, func(m records.Member) bool { return m.Name == name }); i >= 0 {
		return ck.members[i]
	}
	return records.Member{}
}

const iscsiPort = 3260

// firewallFindings tries each port with the addresses from which the other nodes come.
func (ck *clusterChecker) firewallFindings(node string, h *hostFacts) (bad []api.Check) {
	if h.Firewall == nil {
		return nil
	}
	const advice = "accept them in /etc/pve/firewall/cluster.fw, with the cluster addresses among the sources " +
		"and without -i " + network.ClusterInterface
	for i := range ck.members {
		peer := &ck.members[i]
		if peer.Name == node {
			continue
		}
		var closed []string
		try := func(from []netip.Addr, protocol string, ports ...uint16) {
			for _, port := range ports {
				admitted := func(a netip.Addr) bool { return h.Firewall.admits(a, protocol, port) }
				if len(from) > 0 && !slices.ContainsFunc(from, admitted) {
					closed = append(closed, fmt.Sprintf("%d/%s", port, protocol))
				}
			}
		}
		try(ck.interfaceAddresses(peer.Number), "tcp", iscsiPort)
		try(ck.interfaceAddresses(peer.Number), "udp", h.Firewall.HeartbeatPort)
		if address, err := netip.ParseAddr(peer.Address); err == nil {
			ports := append(members.DatabasePorts(), members.NodePort, lease.LayoutPort, guard.Port, lease.NBDPort)
			try([]netip.Addr{address}, "tcp", ports...)
			try([]netip.Addr{address}, "tcp", ck.mirrorPorts(node, peer.Name)...)
		}
		if len(closed) > 0 {
			bad = append(bad, failure(advice, "Proxmox's firewall on %s blocks %s for %s, whose cluster address is %s",
				node, strings.Join(closed, ", "), peer.Name, peer.Address))
		}
	}
	return bad
}

// interfaceAddresses returns a node's addresses on the networks that Lunar uses.
func (ck *clusterChecker) interfaceAddresses(number uint16) (addresses []netip.Addr) {
	for _, w := range ck.view.Networks {
		if m, ok := w.Member(number); ok && w.Role.Enabled() {
			for _, p := range m.Interface.Addresses {
				addresses = append(addresses, p.Addr())
			}
		}
	}
	return addresses
}
