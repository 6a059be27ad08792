package netconfig

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"path"
	"slices"

	"lunar/appliance/api"
)

const standardMTU = 1500

// BootSettings are the parsed settings "network" and "ntp" of package firstboot.
type BootSettings struct {
	Network string     `json:"network,omitempty"` // as it was given; empty for the default
	Links   []BootLink `json:"links,omitempty"`   // the first match applies
	NTP     []string   `json:"ntp,omitempty"`
}

// BootLink configures the interface with the permanent address MAC, or else the interfaces that match the pattern
// Name, or else all network cards.
type BootLink struct {
	api.InterfaceSettings
	MAC string `json:"mac,omitempty"`
}

func (b BootLink) matches(l link) bool {
	switch {
	case b.MAC != "":
		return b.MAC == l.permanentMAC
	case b.Name == "":
		return l.physical
	}
	return slices.ContainsFunc(append([]string{l.Name}, l.altNames...), func(name string) bool {
		matched, _ := path.Match(b.Name, name) // firstboot admits only valid patterns
		return matched
	})
}

// inherited returns the settings that the Ethernet interfaces have without overrides.
func (b BootSettings) inherited(links linkSet) (out interfaceList) {
	for _, l := range links.sorted() {
		i := slices.IndexFunc(b.Links, func(candidate BootLink) bool { return candidate.matches(l) })
		if i >= 0 && l.Kind == api.InterfaceEthernet {
			settings := b.Links[i].InterfaceSettings
			settings.Name = l.Name
			out = append(out, settings)
		}
	}
	return out
}

// overrides are the settings that differ from the boot settings.
type overrides struct {
	api.NetworkSettings
	// MACs has the address of each bond, and the permanent address of each network card in use.
	MACs map[string]string `json:"macs,omitempty"`
}

// effective returns the overrides completed by the boot settings.
func (o overrides) effective(boot BootSettings, links linkSet) api.NetworkSettings {
	all := slices.Clone(interfaceList(o.Interfaces))
	overridden := all.names()
	for _, settings := range boot.inherited(links) {
		if !slices.Contains(overridden, settings.Name) {
			all = append(all, settings)
		}
	}
	all.sort()
	out := o.NetworkSettings
	out.Interfaces = all
	if len(out.NTP) == 0 {
		out.NTP = boot.NTP
	}
	return out
}

type interfaceList []api.InterfaceSettings

// sort puts each interface after the interfaces that it is built on.
func (list interfaceList) sort() {
	rank := map[string]int{api.InterfaceEthernet: 0, api.InterfaceBond: 1, api.InterfaceVLAN: 2}
	slices.SortFunc(list, func(a, b api.InterfaceSettings) int {
		return cmp.Or(rank[kindOf(a)]-rank[kindOf(b)], cmp.Compare(a.Name, b.Name))
	})
}

// get returns the zero value if the interface is not listed.
func (list interfaceList) get(name string) api.InterfaceSettings {
	for _, settings := range list {
		if settings.Name == name {
			return settings
		}
	}
	return api.InterfaceSettings{}
}

// names includes the members of bonds.
func (list interfaceList) names() (names []string) {
	for _, settings := range list {
		names = append(append(names, settings.Name), membersOf(settings)...)
	}
	return names
}

func (list interfaceList) bondOf(member string) string {
	for _, settings := range list {
		if slices.Contains(membersOf(settings), member) {
			return settings.Name
		}
	}
	return ""
}

func (list interfaceList) vlansOn(parent string) (names []string) {
	for _, settings := range list {
		if settings.VLAN != nil && settings.VLAN.Parent == parent {
			names = append(names, settings.Name)
		}
	}
	return names
}

// mtuOf returns 0 if the network card's default applies.
func (list interfaceList) mtuOf(name string) int {
	settings := list.get(name)
	if settings.MTU == 0 && settings.VLAN != nil {
		settings = list.get(settings.VLAN.Parent)
	}
	if settings.MTU == 0 && settings.Bond != nil {
		return standardMTU
	}
	return settings.MTU
}

func membersOf(settings api.InterfaceSettings) []string {
	if settings.Bond == nil {
		return nil
	}
	return settings.Bond.Members
}

func kindOf(settings api.InterfaceSettings) string {
	switch {
	case settings.Bond != nil:
		return api.InterfaceBond
	case settings.VLAN != nil:
		return api.InterfaceVLAN
	}
	return api.InterfaceEthernet
}

func hasAddresses(settings api.InterfaceSettings) bool {
	return settings.DHCP || len(settings.Addresses) > 0
}

func encode(value any) []byte {
	text, _ := json.Marshal(value) // this package's types always encode
	return text
}

// same compares settings, and treats an empty list like a missing list.
func same[T any](a, b T) bool { return bytes.Equal(encode(a), encode(b)) }

func revisionOf(settings api.NetworkSettings) string {
	sum := sha256.Sum256(encode(settings))
	return hex.EncodeToString(sum[:8])
}
