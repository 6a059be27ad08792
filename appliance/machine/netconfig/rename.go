package netconfig

import (
	"cmp"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// newCardNames maps the name of each card that has been renamed to its present name.
func (o overrides) newCardNames(links linkSet) map[string]string {
	names := map[string]string{}
	for name, mac := range o.MACs {
		if links[name].permanentMAC == mac || kindOf(interfaceList(o.Interfaces).get(name)) != api.InterfaceEthernet {
			continue
		}
		cards := slices.DeleteFunc(links.sorted(), func(l link) bool { return !l.physical || l.permanentMAC != mac })
		// A card that has gone back to the kernel's name ethN may still be waiting for udev.
		if len(cards) == 1 && (strings.HasPrefix(name, "eth") || !strings.HasPrefix(cards[0].Name, "eth")) {
			names[name] = cards[0].Name
		}
	}
	return names
}

// followCards returns the overrides with the present names of their cards, unless two names would then collide.
func (o overrides) followCards(links linkSet) overrides {
	names := o.newCardNames(links)
	if len(names) == 0 {
		return o
	}
	present := func(name string) string { return cmp.Or(names[name], name) }
	var list interfaceList
	for _, s := range o.Interfaces {
		s.Name = present(s.Name)
		if s.VLAN != nil {
			s.VLAN = &api.VLANSettings{Parent: present(s.VLAN.Parent), ID: s.VLAN.ID}
		}
		if s.Bond != nil {
			bond := api.BondSettings{Mode: s.Bond.Mode}
			for _, member := range s.Bond.Members {
				bond.Members = append(bond.Members, present(member))
			}
			s.Bond = &bond
		}
		list = append(list, s)
	}
	if checkUnique(list) != nil {
		return o
	}
	list.sort()
	next := overrides{NetworkSettings: o.NetworkSettings, MACs: map[string]string{}}
	next.Interfaces = list
	for name, mac := range o.MACs {
		next.MACs[present(name)] = mac
	}
	return next
}
