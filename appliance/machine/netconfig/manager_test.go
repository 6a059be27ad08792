package netconfig

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/limittest"
)

const (
	cardJSON = `{"name":"eth0","addresses":["192.0.2.10/24"]}`
	bondJSON = `{"name":"bond0","bond":{"mode":"lacp","members":["eth1","eth2"]}}`
	vlanJSON = `{"name":"san","vlan":{"parent":"bond0","id":20},"addresses":["198.51.100.10/24"]}`
	allJSON  = cardJSON + "," + bondJSON + "," + vlanJSON
)

func interfaces(t testing.TB, text string) (s api.NetworkSettings) {
	must(t, json.Unmarshal([]byte("["+text+"]"), &s.Interfaces))
	return s
}

func TestInvalidSettings(t *testing.T) {
	const address = `"addresses":["192.0.2.10/24"]`
	for _, c := range [][3]string{ // a part of allJSON, its replacement, the message
		{"eth0", "eth9", "no Ethernet interface eth9"},
		{"eth0", `eth0\nDHCP=1`, "not an interface name"},
		{"eth0", "lunar0", "reserved"},
		{"eth0", "eth1", "eth1 is a member of bond0"},
		{"san", "eth3", "already has an interface eth3"},
		{"san", "eth0", "listed twice"},
		{"2.10/24", "2.10", "prefix length"},
		{"2.10/24", "2.255/24", "broadcast"},
		{"192.0.2.10", "127.0.0.2", "cannot be assigned"},
		{"192.0.2.10", "198.51.100.10", "both eth0 and san"},
		{address, address + `,"gateways":["192.0.3.1"]`, "none of the interface's subnets"},
		{address, address + `,"gateways":["192.0.2.10"]`, "own address"},
		{address, address + `,"routes":[{"to":"10.0.0.1/8"}]`, "not a subnet"},
		{address, address + `,"routes":[{"to":"fd00::/8","via":"192.0.2.1"}]`, "IP version"},
		{address, `"mtu":1279`, "from 1280"},
		{"lacp", "round-robin", "bond mode"},
		{`"eth1","eth2"`, "", "at least one member"},
		{"20}", "4095}", "VLAN ID"},
		{"20}", `20},"mtu":9000`, "exceeds the MTU 1500 of bond0"},
		{`"parent":"bond0"`, `"parent":"eth1"`, "put the VLAN on the bond"},
		{`"parent":"bond0"`, `"parent":"san"`, "is a VLAN"},
		{bondJSON + ",", "", "still carries the VLAN san"},
		{allJSON, bondJSON + `,{"name":"eth0"},{"name":"eth3"}`, "no interface would have an address"},
	} {
		m := newModel(t).establish(interfaces(t, allJSON))
		_, err := m.try(interfaces(t, strings.Replace(allJSON, c[0], c[1], 1)))
		apitest.WantRefusal(t, err, api.Invalid, c[2])
	}
}

func TestPastedValuesAreNoChange(t *testing.T) {
	m := newModel(t).establish(interfaces(t, cardJSON))
	if id, err := m.try(interfaces(t, `{"name":" eth0","addresses":["\ufeff192.0.2.10/24\r\n"]}`)); id != "" ||
		err != nil {
		t.Errorf("change %q, %v", id, err)
	}
}

func TestLimits(t *testing.T) {
	try := func(r api.ChangeNodeNetwork) error {
		_, err := newModel(t).change(t.Context(), Request{ChangeNodeNetwork: r})
		return err
	}
	seconds := func(n int) error { return try(api.ChangeNodeNetwork{Seconds: n}) }
	limittest.Min(t, minSeconds, "time to confirm", seconds)
	limittest.Max(t, maxSeconds, "time to confirm", seconds)
	limittest.Max(t, maxListItems, "at most 32 time servers", func(n int) error {
		return try(api.ChangeNodeNetwork{Settings: api.NetworkSettings{NTP: limittest.Names("t", n, 5)}})
	})
	limittest.Max(t, maxInterfaces, "at most 64 interfaces", func(n int) error {
		s := newModel(t).status().Settings
		for id := len(s.Interfaces); id < n; id++ {
			vlan := &api.VLANSettings{Parent: "eth0", ID: id}
			s.Interfaces = append(s.Interfaces, api.InterfaceSettings{Name: fmt.Sprint("v", id), VLAN: vlan})
		}
		return try(api.ChangeNodeNetwork{Settings: s})
	})
}

func TestTrafficNeedsForce(t *testing.T) {
	for _, c := range [][3]string{
		{"2.10/24", "2.11/24", "cluster traffic at 192.0.2.10 on eth0"},
		{"lacp", "active-backup", "SAN traffic at 198.51.100.10 on san"},
		{"," + vlanJSON, "", "SAN traffic"},
		{`"eth2"`, `"eth2","eth3"`, "cluster traffic on eth3"},
		{`2.10/24"`, `2.10/24","192.0.2.11/24"`, ""},
		{`,"eth2"`, "", "SAN traffic at 198.51.100.10 on san"},
		{`"eth1","eth2"`, `"eth2","eth1"`, ""},
		{`"name":"bond0"`, `"name":"bond0","mtu":9000`, "SAN traffic"},
		{`"name":"bond0"`, `"name":"bond0","mtu":1500`, ""},
		{`"name":"san"`, `"name":"san","mtu":1400`, "SAN traffic"},
		{`"name":"san"`, `"name":"san","routes":[{"to":"10.1.0.0/16","via":"198.51.100.1"}]`, "SAN traffic"},
		{`"name":"eth0"`, `"name":"eth0","gateways":["192.0.2.1"]`, "cluster traffic at 192.0.2.10"},
		{`"name":"eth0"`, `"name":"eth0","dns":["192.0.2.53"]`, ""},
		{`"name":"bond0"`, `"name":"bond0","addresses":["10.2.0.2/24"],"routes":[{"to":"10.3.0.0/16"}]`, ""},
	} {
		m := newModel(t).establish(interfaces(t, allJSON))
		m.users = map[string][]string{"198.51.100.10": {sanTraffic}}
		r := Request{ClusterInterfaces: []string{"eth0", "eth3"}}
		r.Settings = interfaces(t, strings.Replace(allJSON, c[0], c[1], 1))
		_, err := m.change(t.Context(), r)
		if c[2] != "" {
			apitest.WantRefusal(t, err, api.Refused, c[2])
			r.Force = true
			_, err = m.change(t.Context(), r)
		}
		must(t, err)
	}
}

func TestTwoAdministrators(t *testing.T) {
	m := newModel(t)
	stale := Request{ChangeNodeNetwork: api.ChangeNodeNetwork{Revision: m.status().Revision}}
	id, err := m.try(interfaces(t, cardJSON))
	must(t, err)
	_, err = m.change(t.Context(), stale)
	apitest.WantRefusal(t, err, api.Busy, "waiting for confirmation")
	m.wait(time.Second)
	apitest.WantRefusal(t, m.confirm("other"), api.NotFound, "latest")
	must(t, m.confirm(id))
	apitest.WantRefusal(t, m.cancel(id), api.Refused, "already confirmed")
	_, err = m.change(t.Context(), stale)
	apitest.WantRefusal(t, err, api.Refused, "changed since")
}

func TestChangeWithoutEffectRollsBack(t *testing.T) {
	m := newModel(t)
	m.frozen = true
	id, err := m.try(interfaces(t, cardJSON))
	must(t, err)
	m.wait(time.Second)
	apitest.WantRefusal(t, m.confirm(id), api.Busy, "not in effect")
	m.wait(settleTimeout / 3)
	apitest.WantRefusal(t, m.confirm(id), api.Refused, "eth0 did not get the address 192.0.2.10/24")
}

func TestVLANRecreatedWithOldIDRollsBack(t *testing.T) {
	m := newModel(t).establish(interfaces(t, allJSON))
	id, err := m.try(interfaces(t, strings.Replace(allJSON, "20}", "21}", 1)))
	must(t, err)
	m.now += replyDelay
	must(t, m.advance(t.Context()))
	m.kernel["san"].VLAN.ID = 20
	m.wait(settleTimeout / 3)
	apitest.WantRefusal(t, m.confirm(id), api.Refused, "recreated san with its old settings")
}

func TestBootSettingsDiscardOverridesOnlyWhenNew(t *testing.T) {
	m := newModel(t)
	named := BootSettings{Network: "dhcp", Links: testBoot.Links}
	m.boot(named)
	m.establish(interfaces(t, allJSON))
	changed := BootSettings{Network: "dhcp,interface=eth*", Links: testBoot.Links}
	for i, settings := range []BootSettings{named, testBoot, named, testBoot, changed} {
		m.boot(settings)
		if _, kept := m.kernel["bond0"]; kept != (i < 4) {
			t.Errorf("boot %d: the bond exists: %v", i, kept)
		}
	}
}

func TestDamagedSavedState(t *testing.T) {
	m := newModel(t).establish(interfaces(t, allJSON))
	m.disk[m.savedPath()] = "# {"
	if notes := m.boot(testBoot); len(notes) != 1 || m.status().Problem != notes[0] ||
		m.network() != newModel(t).network() {
		t.Errorf("%q\n%s", notes, m.network())
	}
	m.establish(interfaces(t, allJSON))
}

// FuzzSettings checks that accepted settings give well-formed files, and survive a reboot.
func FuzzSettings(f *testing.F) {
	f.Add(`{"interfaces":[` + allJSON + `],"dns":["fd00::1"],"search":["example"],"ntp":["time.example"]}`)
	f.Add(`{"dns":["fe80::1%a b"]}`)
	wellFormed := regexp.MustCompile(`^((\[\w+\]|\w+=[\w.:/+-]*)?\n)*$`)
	f.Fuzz(func(t *testing.T, text string) {
		m := newModel(t)
		m.disk[m.savedPath()] = text
		m.loadSaved()
		var settings api.NetworkSettings
		_ = json.Unmarshal([]byte(text), &settings)
		if id, _ := m.try(settings); id == "" {
			return
		}
		m = newModel(t).establish(settings)
		for _, name := range append(m.glob(overridePath+"*"), m.glob("/run/systemd/*/*.conf")...) {
			if !wellFormed.MatchString(m.disk[name]) {
				t.Errorf("%s:\n%s", name, m.disk[name])
			}
		}
		before := m.network()
		m.boot(testBoot)
		if m.network() != before {
			t.Errorf("before the reboot:\n%s\nafter it:\n%s", before, m.network())
		}
	})
}
