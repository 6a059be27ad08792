package web

import (
	"crypto/tls"
	"net"
	"os"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

const (
	networkCommand = "lunarctl node network "
	showNetwork    = networkCommand + "show n1"
	showProblems   = "lunarctl --json status || true" // a problem sets the exit code
)

// TestNodeNetwork changes the network of a real systemd-networkd with lunarctl.
func TestNodeNetwork(t *testing.T) {
	m := newNetworkMachine(t)
	m.sh("lunarctl cluster init")
	m.await("ip -br address show lunar0", "fd")
	m.sh(`ip route add 10.9.9.9 via 203.0.113.2; systemd-run -p StandardOutput=file:/run/changes ip -o monitor address`)
	m.buildBondWithVLAN()
	m.changeBondAndVLAN()
	m.bondLeasedCard()
	m.setServers()
	m.refuseToCutStorageTraffic()
	m.sh("grep Deleted /run/changes", "bond0", "!vec3", "!lunar0")
	m.sh("ip route", "10.9.9.9")
	m.loseLunardAndAgent()
	m.losePower()
	m.resetOnScreen()

	m.sh("rm /usr/lib/systemd/system/lunar-machine.service.d/*; " +
		"systemctl daemon-reload; systemctl restart lunar-machine")
	m.sh(showNetwork, leasedAddress, "package installation")
	m.sh("! "+networkCommand+"set n1 vec2 --dhcp", "does not change the network of a package installation")
}

// keep makes a change and confirms it.
func (m *networkMachine) keep(change string) {
	m.t.Helper()
	m.sh(networkCommand + change + "; " + networkCommand + "confirm n1")
}

// awaitConsole waits for the console at an address, which its first certificate there must cover.
func (m *networkMachine) awaitConsole(address string) {
	m.t.Helper()
	m.poll("the console at "+address, func() error {
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 10 * time.Second},
			"tcp", net.JoinHostPort(address, "9443"),
			&tls.Config{InsecureSkipVerify: true})
		if err != nil {
			return err
		}
		labtest.Check(m.t, conn.ConnectionState().PeerCertificates[0].VerifyHostname(address))
		return conn.Close()
	})
}

// awaitSwitch waits until the switch answers in its VLAN.
func (m *networkMachine) awaitSwitch() {
	m.t.Helper()
	m.await("! timeout 5 bash -c '</dev/tcp/198.51.100.1/9'", "Connection refused")
}

func (m *networkMachine) setSwitchPorts(state string) {
	for _, port := range []string{"s1", "s2"} {
		_, err := m.outside("ip", "-n", "switch", "link", "set", port, state)
		labtest.Check(m.t, err)
	}
}

func (m *networkMachine) buildBondWithVLAN() {
	m.sh(`printf '\357\273\277{"interfaces": [{"name": "bond0", "bond": {"mode": "lacp", "members": ["p1", "p2"]}},\r
		{"name": "san", "vlan": {"parent": "bond0", "id": 20},
			"addresses": ["198.51.100.10/24"]}]}' >/run/network.json`)
	m.setSwitchPorts("down") // the cables are plugged in later
	m.keep("apply n1 /run/network.json")
	m.sh(showNetwork, "member of bond0, down")
	m.setSwitchPorts("up")
	m.awaitSwitch()
	m.keep("set n1 bond0 --mtu 9000")
	m.keep("set n1 san --route 10.1.0.0/16=198.51.100.1")
	m.await("ip route; ip link show san", "10.1.0.0/16 via 198.51.100.1", "mtu 9000")
	m.await(showNetwork, "20000", "member of bond0, active", "!no LACP partner")
	m.t.Log("\n" + m.sh(showNetwork))
}

func (m *networkMachine) changeBondAndVLAN() {
	for _, c := range [][3]string{ // a change, a command, its output during the trial
		{"set n1 bond0 --bond active-backup --address 10.2.0.1/24",
			"ip -d link show bond0; ip link show san", "active-backup"},
		{"set n1 san --vlan 21", "ip -d link show san", "id 21"},
		{"set n1 bond0 --members p1", "ip link show p2", "mtu 1500"},
		{"remove n1 san", "ip link", "!san"},
		{"set n1 vec2 --mtu 1400", "ip link show vec2", "mtu 1400"},
	} {
		m.sh(networkCommand + c[0])
		m.await(showNetwork+" --json", `"applied": true`)
		m.sh(c[1], c[2])
		m.sh(networkCommand + "rollback n1")
		m.await("ip -d link; ip route; cat /proc/net/bonding/bond0 /run/lunar-appliance/network.json",
			"mode 802.3ad", "id 20", "Number of ports: 2", "10.1.0.0/16", "!10.2.0.1", "!mtu 1400", "!reload")
		m.awaitSwitch()
	}
}

func (m *networkMachine) bondLeasedCard() {
	m.sh(networkCommand+"set n1 vec1 --mtu 65535; ! "+networkCommand+"confirm n1", "vec1 does not accept the MTU 65535")
	m.await("ip -br address; cat /run/lunar-appliance/network.json", leasedAddress, "!reload")
	m.keep("set n1 vec1 --address " + leasedAddress + "/24")
	m.sh("ip -4 address show vec1", leasedAddress, "!dynamic")
	m.keep("set n1 bond1 --members vec2,vec1 --dhcp")
	m.await("ip -br address show bond1", leasedAddress)
	m.awaitConsole(leasedAddress)
	m.keep("set n1 bond1 --address 10.0.2.10/24,2001:db8::10/64 --gateway 10.0.2.1")
	m.awaitConsole("10.0.2.10")
	m.awaitConsole("2001:db8::10")
	m.sh("ip route", "default via 10.0.2.1 dev bond1", "!"+leasedAddress)
}

func (m *networkMachine) setServers() {
	m.keep("servers n1 --dns 10.0.2.2 --search example --ntp 10.0.2.2")
	m.await("resolvectl query -4 array", "198.51.100.1")
	m.await("timedatectl show-timesync", "SystemNTPServers=10.0.2.2\n")
}

func (m *networkMachine) refuseToCutStorageTraffic() {
	array, err := net.Listen("tcp", "10.0.2.1:3260")
	labtest.Check(m.t, err)
	defer array.Close()
	m.sh("systemd-run -u initiator bash -c 'cat </dev/tcp/10.0.2.1/3260'")
	array.(*net.TCPListener).SetDeadline(time.Now().Add(pageLimit))
	session, err := array.Accept()
	labtest.Check(m.t, err)
	defer session.Close()
	m.sh("! "+networkCommand+"remove n1 bond1", "SAN traffic at 10.0.2.10 on bond1", "--force")
	m.keep("set n1 guests --vlan 30 --parent bond1")
	m.sh("grep Deleted /run/changes", "!10.0.2.10/")
}

// cutOff moves the machine to a subnet in which the test cannot reach it.
func (m *networkMachine) cutOff(within string) {
	m.sh(networkCommand + "set n1 bond1 --address 10.3.0.1/24 --gateway '' --force --confirm-within " + within)
	m.await("ip -br address show bond1", "10.3.0.1", "!10.0.2.10")
}

func (m *networkMachine) loseLunardAndAgent() {
	m.cutOff("30s")
	m.sh("systemctl stop lunard")
	m.await("ip -br address show bond1", "10.0.2.10", "!10.3.0.1")
	m.sh("systemctl start lunard; ! "+networkCommand+"confirm n1", "not confirmed within 30 seconds")
	m.await(showProblems, "network-rolled-back", "not confirmed within 30 seconds")

	m.cutOff("30m")
	m.await(showProblems, `"health"`, "!network-rolled-back")
	m.sh("systemctl kill --kill-who=main -s KILL lunar-machine")
	m.awaitConsole("10.0.2.10")
	m.sh(showNetwork, "agent stopped before the change was confirmed")
}

// losePower boots the previous release and then this tree, after a power failure during a trial.
func (m *networkMachine) losePower() {
	m.cutOff("30m")
	for _, programs := range []string{os.Getenv("LUNAR_UPGRADE_FROM"), m.lab.Bin} {
		m.powerCycle(programs)
		m.await("ip -br address", "10.0.2.10/24", untouchedAddress, "!10.3.0.1", "!"+leasedAddress)
		m.awaitSwitch()
		m.await("systemctl start systemd-resolved; resolvectl query -4 array", "198.51.100.1")
	}
	m.sh("systemctl start lunard; "+showNetwork, "machine restarted before the change was confirmed")
	m.await(showProblems, "network-rolled-back", "machine restarted before the change was confirmed")
}

func (m *networkMachine) resetOnScreen() {
	m.sh(`mkfifo /run/keys
		systemd-run -u screen sh -c 'script -qfc "lunarctl system console" /run/screen <>/run/keys'`)
	for _, step := range [][2]string{
		{"m menu", "m"}, {"Which option?", "1"}, {"Type yes", `yes\n`}, {"network (empty", `dhcp\n`},
	} {
		m.await("cat /run/screen", step[0])
		m.sh("printf '" + step[1] + "' >/run/keys")
	}
	m.await("ip -br address", leasedAddress, "!bond", "!san", "!10.0.2.10/")
	m.await("cat /run/screen", "Set.")
	m.sh("systemctl stop screen")
}

// TestNodeNetworkPanel cuts the browser off, corrects the change, and confirms it at the new address.
func TestNodeNetworkPanel(t *testing.T) {
	m := newNetworkMachine(t)
	m.sh("echo '" + password + "' | lunarctl web user add operator --role admin")
	b := startBrowser(t)
	p := b.open("https://" + leasedAddress + ":9443/#/node?name=n1")
	p.signIn("operator", password)
	p.clickButtons("Add bond")
	p.click(field("member.vec1"))
	p.click(field("member.vec2"))
	p.typeInto("addresses", "10.3.0.1/24")
	p.screenshot("node-network-bond")
	p.clickButtons("Save", "Add VLAN")
	p.typeInto("id", "20")
	p.typeInto("addresses", " 198.51.100.10/24 ")
	p.typeInto("routes", "10.1.0.0/16 via 198.51.100.1\n")
	p.clickButtons("Save", "DNS and NTP")
	p.typeInto("dns", "10.0.2.2")
	p.clickButtons("Save", "Apply changes")
	p.typeInto("seconds", "30")
	p.clickButtons("Apply")
	m.await("ip -br address", "10.3.0.1", "!"+leasedAddress)
	p.awaitText("not confirmed within 30 seconds")

	p.clickButtons("Edit it again")
	p.click(`document.querySelector('[data-key="edit.bond0"]')`)
	p.typeInto("addresses", "10.0.2.10/24")
	p.clickButtons("Save", "Apply changes")
	p.typeInto("seconds", "600")
	p.clickButtons("Apply")
	p.waitFor("a link to the new address", button("10.0.2.10:9443"))
	var url string
	labtest.Check(t, p.eval(button("10.0.2.10:9443")+".href", &url))
	p.checkNoErrors()

	m.awaitConsole("10.0.2.10")
	p = b.open(url)
	p.signIn("operator", password)
	p.awaitText("waiting for confirmation")
	p.screenshotVariants("node-network")
	p.clickButtons("Keep changes")
	p.awaitText("The network change is confirmed")
	m.sh(showNetwork, "VLAN 20 on bond0", "route 10.1.0.0/16 via 198.51.100.1", "10.0.2.2", "!Pending", "!Rolled back")
	p.checkNoErrors()
}
