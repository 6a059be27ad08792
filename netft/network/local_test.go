package network

import (
	"slices"
	"testing"
)

func hostOnly(name string, addresses ...string) Interface {
	i := iface(name, addresses...)
	i.HostOnly = true
	return i
}

func TestLocalNetworks(t *testing.T) {
	const libvirt = "192.168.122.1/24"
	routed := hostOnly("br0", libvirt)
	routed.Gateway4 = true
	for name, tt := range map[string]struct {
		interfaces []Interface // one for each node
		local      bool
	}{
		"the same bridge on each node": {[]Interface{hostOnly("virbr0", libvirt), hostOnly("virbr0", libvirt)}, true},
		"beside an older release":      {[]Interface{iface("virbr0", libvirt), hostOnly("virbr0", libvirt)}, true},
		"a bridge on one node":         {[]Interface{hostOnly("docker0", "172.17.0.1/16")}, true},
		"different IPv6 subnets": {
			[]Interface{hostOnly("virbr0", libvirt, "fd01::1/64"), hostOnly("virbr0", libvirt, "fd02::1/64")}, true},
		"bridges for guests only": {[]Interface{hostOnly("vmbr1", "fe80::1/64"), hostOnly("vmbr1", "fe80::2/64")}, true},
		"bridges with a virtual uplink": {
			[]Interface{hostOnly("br0", "10.1.0.1/24"), hostOnly("br0", "10.1.0.2/24")}, false},
		"an anycast gateway": {[]Interface{
			hostOnly("br0", "10.1.0.1/24", "10.1.0.11/24"), hostOnly("br0", "10.1.0.1/24", "10.1.0.12/24")}, false},
		"a node that is a guest of another": {[]Interface{hostOnly("virbr0", libvirt), iface("eth1", "192.168.122.9/24")}, false},
		"a duplicate address on cards":      {[]Interface{iface("eth1", libvirt), iface("eth1", libvirt)}, false},
		"a default route":                   {[]Interface{routed}, false},
	} {
		var nodes []Node
		for i, own := range tt.interfaces {
			nodes = append(nodes, node(uint16(i+1), own))
		}
		v := Group(nodes, nil)
		if n := v.Networks[0]; len(v.Networks) != 1 || n.Local != tt.local || n.Role.Enabled() == tt.local {
			t.Errorf("%s: %s", name, table(v))
		}
		if tt.local && slices.Contains(problems(v), ProblemDuplicate) {
			t.Errorf("%s: %v", name, v.Warnings)
		}
		v.Settings[0].Role = RoleCluster
		if n := Group(nodes, v.Settings).Networks[0]; n.Local || n.Role != RoleCluster {
			t.Errorf("%s: the administrator's role is ignored: %+v", name, n)
		}
	}
}

func TestRoleNoneIsNotChecked(t *testing.T) {
	jumbo := iface("eth1", "10.2.0.1/24")
	jumbo.MTU = 9000
	nodes := []Node{
		node(1, iface("eth0", "10.1.0.1/24"), jumbo),
		node(2, iface("eth0", "10.1.0.2/24"), iface("eth1", "10.2.0.1/24")),
	}
	v := Group(nodes, nil)
	if got := problems(v); !slices.Equal(got, []Problem{ProblemMTU, ProblemDuplicate}) {
		t.Fatalf("while the network is used: %v", got)
	}
	v.Settings[1].Role = RoleNone
	if got := problems(Group(nodes, v.Settings)); len(got) > 0 {
		t.Fatalf("with the role none: %v", got)
	}
}
