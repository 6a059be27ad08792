package netconfig

import (
	"fmt"
	"maps"
	"strings"

	"lunar/appliance/api"
)

// The generated files, relative to /run/systemd. networkd uses the first file that matches a link, and the other
// services use the last value of a key.
const (
	overridePrefix = "network/40-lunar-"
	bootPrefix     = "network/50-lunar-"
	dnsFile        = "resolved.conf.d/zz-lunar.conf"
	bootNTPFile    = "timesyncd.conf.d/lunar.conf"
	ntpFile        = "timesyncd.conf.d/zz-lunar.conf"
)

var generatedFiles = []string{
	overridePrefix + "*.netdev", overridePrefix + "*.network", bootPrefix + "*.network", dnsFile, bootNTPFile, ntpFile,
}

const networkd = "systemd-networkd.service"

// serviceOf returns the unit that reads a generated file.
func serviceOf(file string) string {
	switch file {
	case dnsFile:
		return "systemd-resolved.service"
	case bootNTPFile, ntpFile:
		return "systemd-timesyncd.service"
	}
	return networkd
}

// render returns the text of each generated file.
func render(boot BootSettings, o overrides) map[string]string {
	files := map[string]string{}
	for i, l := range boot.Links {
		files[fmt.Sprintf("%s%02d.network", bootPrefix, i)] = matchSection(l.Name, l.MAC) +
			linkSections(l.InterfaceSettings, nil)
	}
	if len(boot.NTP) > 0 {
		files[bootNTPFile] = "[Time]\n" + assignments("NTP", boot.NTP)
	}
	maps.Copy(files, o.render())
	return files
}

// render returns the files of the overrides.
func (o overrides) render() map[string]string {
	files := map[string]string{}
	list := interfaceList(o.Interfaces)
	for _, s := range list {
		match := matchSection(s.Name, "")
		if kindOf(s) != api.InterfaceEthernet {
			files[overridePrefix+s.Name+".netdev"] = netdevFile(s, o.MACs[s.Name])
		}
		s.MTU = list.mtuOf(s.Name)
		files[overridePrefix+s.Name+".network"] = match + linkSections(s, list.vlansOn(s.Name))
		for _, member := range membersOf(s) {
			files[overridePrefix+member+".network"] = matchSection(member, "") +
				"\n[Link]\nRequiredForOnline=no\n\n[Network]\nBond=" + s.Name + "\n"
		}
	}
	if len(o.DNS)+len(o.Search) > 0 {
		files[dnsFile] = "[Resolve]\n" + assignments("DNS", o.DNS) + assignments("Domains", o.Search)
	}
	if len(o.NTP) > 0 {
		files[ntpFile] = "[Time]\nNTP=\n" + assignments("NTP", o.NTP)
	}
	return files
}

func assignments(key string, values []string) string {
	var b strings.Builder
	for _, value := range values {
		fmt.Fprintf(&b, "%s=%s\n", key, value)
	}
	return b.String()
}

func matchSection(name, mac string) string {
	switch {
	case mac != "":
		return "[Match]\nPermanentMACAddress=" + mac + "\n"
	case name != "":
		return "[Match]\nName=" + name + "\n"
	}
	return "[Match]\nType=ether\nKind=!*\n"
}

// linkSections returns the part of a systemd.network(5) file that follows [Match].
func linkSections(s api.InterfaceSettings, vlans []string) string {
	var b strings.Builder
	if s.MTU > 0 {
		fmt.Fprintf(&b, "\n[Link]\nMTUBytes=%d\n", s.MTU)
	}
	dhcp, linkLocal := "no", "ipv6"
	if s.DHCP {
		dhcp = "yes"
	}
	if !hasAddresses(s) && len(vlans) > 0 {
		linkLocal = "no" // the cluster would take the trunk for a network
	}
	fmt.Fprintf(&b, "\n[Network]\nDHCP=%s\nLinkLocalAddressing=%s\nKeepConfiguration=dhcp-on-stop\n", dhcp, linkLocal)
	if !hasAddresses(s) {
		b.WriteString("IPv6AcceptRA=no\n")
	}
	b.WriteString(assignments("Address", s.Addresses) + assignments("Gateway", s.Gateways))
	b.WriteString(assignments("DNS", s.DNS) + assignments("VLAN", vlans))
	for _, r := range s.Routes {
		fmt.Fprintf(&b, "\n[Route]\nDestination=%s\n", r.To)
		if r.Via != "" {
			fmt.Fprintf(&b, "Gateway=%s\n", r.Via)
		}
	}
	b.WriteString("\n[DHCPv4]\nUseHostname=no\nClientIdentifier=mac\n\n[DHCPv6]\nUseHostname=no\n")
	return b.String()
}

// netdevFile returns the systemd.netdev(5) file of a bond or VLAN.
func netdevFile(s api.InterfaceSettings, mac string) string {
	text := fmt.Sprintf("[NetDev]\nName=%s\nKind=%s\n", s.Name, kindOf(s))
	if s.VLAN != nil {
		return text + fmt.Sprintf("\n[VLAN]\nId=%d\n", s.VLAN.ID)
	}
	if mac != "" {
		text += "MACAddress=" + mac + "\n"
	}
	text += "\n[Bond]\nMIIMonitorSec=100ms\n"
	if s.Bond.Mode == api.BondLACP {
		return text + "Mode=802.3ad\nLACPTransmitRate=fast\nTransmitHashPolicy=layer3+4\n"
	}
	return text + "Mode=active-backup\n"
}
