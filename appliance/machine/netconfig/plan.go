package netconfig

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"lunar/appliance/api"
)

// plan validates the wanted settings against the machine, and returns them as overrides.
func (s *state) plan(wanted api.NetworkSettings, links linkSet) (overrides, error) {
	if slices.Equal(wanted.NTP, s.Boot.NTP) {
		wanted.NTP = nil
	}
	list, err := overridingInterfaces(wanted.Interfaces, s.Boot.inherited(links))
	err = cmp.Or(err, parseList("name servers", &wanted.DNS, parseIP),
		parseList("search domains", &wanted.Search, parseDomain), parseList("time servers", &wanted.NTP, parseHost))
	if err != nil {
		return overrides{}, err
	}
	wanted.Interfaces = list
	next := overrides{NetworkSettings: wanted, MACs: s.chooseMACs(list, links)}
	return next, cmp.Or(checkVLANs(list), s.checkLinks(list, links),
		checkAddresses(next.effective(s.Boot, links).Interfaces))
}

// overridingInterfaces parses the interfaces, and returns those that need a file of their own. An interface that keeps
// its boot settings must keep its file too, because networkd drops the DHCP lease of a link whose file changes.
func overridingInterfaces(wanted, inherited interfaceList) (list interfaceList, err error) {
	if len(wanted) > maxInterfaces {
		return nil, fmt.Errorf("at most %d interfaces are allowed", maxInterfaces)
	}
	for _, settings := range wanted {
		if settings.Name == "" || !same(settings, inherited.get(settings.Name)) {
			if settings, err = parseInterface(settings); err != nil {
				return nil, err
			}
		}
		list = append(list, settings)
	}
	if err := checkUnique(list); err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(s api.InterfaceSettings) bool { return same(s, inherited.get(s.Name)) })
	for _, settings := range list { // the parent's file names its VLANs
		if vlan := settings.VLAN; vlan != nil && !slices.Contains(list.names(), vlan.Parent) {
			parent := inherited.get(vlan.Parent)
			parent.Name = vlan.Parent
			list = append(list, parent)
		}
	}
	list.sort()
	return list, nil
}

func checkUnique(list interfaceList) error {
	seen := map[string]bool{}
	for _, name := range list.names() {
		if !seen[name] {
			seen[name] = true
			continue
		}
		if bond := list.bondOf(name); bond != "" {
			return fmt.Errorf("%s is a member of %s, so it can have neither settings of its own nor a second bond",
				name, bond)
		}
		return fmt.Errorf("%s is listed twice", name)
	}
	return nil
}

func checkVLANs(list interfaceList) error {
	seen := map[api.VLANSettings]string{}
	for _, settings := range list {
		if settings.VLAN == nil {
			continue
		}
		name, vlan := settings.Name, *settings.VLAN
		parentMTU := cmp.Or(list.mtuOf(vlan.Parent), standardMTU)
		switch bond := list.bondOf(vlan.Parent); {
		case bond != "":
			return fmt.Errorf("%s: its parent %s is a member of %s; put the VLAN on the bond", name, vlan.Parent, bond)
		case list.get(vlan.Parent).VLAN != nil:
			return fmt.Errorf("%s: its parent %s is a VLAN", name, vlan.Parent)
		case seen[vlan] != "":
			return fmt.Errorf("%s and %s are both VLAN %d on %s", seen[vlan], name, vlan.ID, vlan.Parent)
		case settings.MTU > parentMTU:
			return fmt.Errorf("%s: its MTU %d exceeds the MTU %d of %s", name, settings.MTU, parentMTU, vlan.Parent)
		}
		seen[vlan] = name
	}
	return nil
}

// checkLinks compares the interfaces with the machine's. A configured card may be missing, so that a hardware fault
// does not prevent other changes.
func (s *state) checkLinks(list interfaceList, links linkSet) error {
	confirmed := interfaceList(s.Confirmed.Interfaces)
	known := confirmed.names()
	for _, name := range list.names() {
		l, exists := links[name]
		configured := slices.Contains(known, name)
		wasVirtual := kindOf(confirmed.get(name)) != api.InterfaceEthernet
		switch vlans := list.vlansOn(name); {
		case kindOf(list.get(name)) != api.InterfaceEthernet:
			if exists && !wasVirtual {
				return fmt.Errorf("the machine already has an interface %s", name)
			}
		case wasVirtual && len(vlans) > 0:
			return fmt.Errorf("%s still carries the VLAN %s", name, vlans[0])
		case wasVirtual, exists && l.Kind != api.InterfaceEthernet, !exists && !configured:
			return fmt.Errorf("the machine has no Ethernet interface %s", name)
		case l.MemberOf != "" && !configured:
			return fmt.Errorf("%s belongs to %s, which Lunar does not manage", name, l.MemberOf)
		}
	}
	return nil
}

func checkAddresses(list interfaceList) error {
	if !slices.ContainsFunc(list, hasAddresses) {
		return errors.New("no interface would have an address")
	}
	owners := map[string]string{}
	for _, settings := range list {
		for _, address := range settings.Addresses {
			host := hostOf(address)
			if owner := owners[host]; owner != "" {
				return fmt.Errorf("both %s and %s would have the address %s", owner, settings.Name, host)
			}
			owners[host] = settings.Name
		}
	}
	return nil
}

func (s *state) chooseMACs(list interfaceList, links linkSet) map[string]string {
	macs := map[string]string{}
	for _, name := range list.names() {
		mac := links[name].permanentMAC
		if bond := list.get(name).Bond; bond != nil {
			mac = bondMAC(s.Confirmed.MACs[name], bond.Members, links)
		}
		if mac != "" {
			macs[name] = mac
		}
	}
	return macs
}

// bondMAC gives a new bond the MAC address of a member, preferably of a member with an IP address, so that a DHCP
// server leases the same address to the bond. The bond keeps its MAC address until that member leaves.
func bondMAC(current string, members []string, links linkSet) string {
	for _, l := range links {
		if l.permanentMAC == current && !slices.Contains(members, l.Name) {
			current = ""
		}
	}
	first := max(0, slices.IndexFunc(members, func(name string) bool { return len(links[name].Addresses) > 0 }))
	return cmp.Or(current, links[members[first]].permanentMAC)
}
