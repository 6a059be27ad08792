package netconfig

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"lunar/appliance/internal/sysfs"
)

const (
	clusterTraffic = "cluster traffic"
	sanTraffic     = "SAN traffic"
	hostTraffic    = "iSCSI sessions of hosts"
)

// interruptions describes the traffic that would lose its address or link, or whose path would change. users lists the
// traffic of each address.
func (s *state) interruptions(
	next overrides, links linkSet, users map[string][]string, cluster []string,
) (found []string) {
	before := interfaceList(s.Confirmed.effective(s.Boot, links).Interfaces)
	after := interfaceList(next.effective(s.Boot, links).Interfaces)
	for _, l := range links.sorted() {
		old, wanted := before.get(l.Name), after.get(l.Name)
		if old.Name == "" {
			continue
		}
		var ofLink []string
		if slices.Contains(cluster, l.Name) {
			ofLink = []string{clusterTraffic}
		}
		vlans := after.vlansOn(l.Name)
		changed := !same(old, wanted) || !slices.Equal(before.vlansOn(l.Name), vlans)
		linkLost := wanted.Name == "" || next.obsoletes(l, links) || changed && !hasAddresses(wanted) && len(vlans) > 0
		wholeLink := linkLost || changesPath(l.Name, before, after)
		if wholeLink && len(l.Addresses) == 0 && ofLink != nil {
			found = append(found, clusterTraffic+" on "+l.Name)
		}
		for _, address := range l.Addresses {
			// networkd may give up a lease whenever it reconfigures the link.
			lost := wholeLink ||
				changed && (slices.Contains(l.dynamic, address) || removesAddress(l, address, old, wanted))
			if traffic := slices.Concat(ofLink, users[hostOf(address)]); lost && len(traffic) > 0 {
				found = append(found,
					fmt.Sprintf("%s at %s on %s", strings.Join(traffic, " and "), hostOf(address), l.Name))
			}
		}
	}
	return found
}

// changesPath reports whether an interface gets other routes, or whether it or its parent gets another MTU or other
// bond members. Whether traffic survives that depends on switches and routers that the node cannot see.
func changesPath(name string, before, after interfaceList) bool {
	old, wanted := before.get(name), after.get(name)
	changesLink := func(name string) bool {
		members := func(list interfaceList) []string { return slices.Sorted(slices.Values(membersOf(list.get(name)))) }
		return before.mtuOf(name) != after.mtuOf(name) || !slices.Equal(members(before), members(after))
	}
	return !slices.Equal(old.Gateways, wanted.Gateways) || !slices.Equal(old.Routes, wanted.Routes) ||
		changesLink(name) || old.VLAN != nil && changesLink(old.VLAN.Parent)
}

const (
	iscsiPort      = 3260
	nvmePort       = 4420
	tcpEstablished = 1
)

func (localSystem) addressUsers() (map[string][]string, error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil, err
	}
	users, ports := map[string][]string{}, sanPorts()
	//nolint:staticcheck // the netlink alternative needs the module tcp_diag
	for _, read := range []func() (procfs.NetTCP, error){proc.NetTCP, proc.NetTCP6} {
		sockets, err := read()
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("list the TCP connections: %w", err)
		}
		for _, socket := range sockets {
			switch local := socket.LocalAddr.String(); {
			case socket.St != tcpEstablished:
			case socket.LocalPort == iscsiPort:
				users[local] = union(users[local], hostTraffic)
			case slices.Contains(ports, socket.RemPort):
				users[local] = union(users[local], sanTraffic)
			}
		}
	}
	return users, nil
}

var sysfsPort = regexp.MustCompile(`(?:^|trsvcid=)(\d+)`)

// sanPorts returns the standard ports of arrays, and the ports of the kernel's iSCSI and NVMe connections.
func sanPorts() []uint64 {
	ports := []uint64{iscsiPort, nvmePort}
	for _, pattern := range []string{"/sys/class/iscsi_connection/*/port", "/sys/class/nvme/*/address"} {
		paths, _ := filepath.Glob(pattern)
		for _, path := range paths {
			if match := sysfsPort.FindStringSubmatch(sysfs.Attribute(path)); match != nil {
				port, _ := strconv.ParseUint(match[1], 10, 16)
				ports = append(ports, port)
			}
		}
	}
	return ports
}
