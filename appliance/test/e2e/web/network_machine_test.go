package web

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// The addresses that DHCP gives to the cards vec1 and vec3 of a networkMachine.
const (
	leasedAddress    = "10.0.2.101"
	untouchedAddress = "203.0.113.103"
)

// networkMachine runs systemd with the appliance's units in user-mode Linux, which has bonds and VLANs. Its cards vec1
// and vec2 lead to the test at 10.0.2.1, and vec3 to a second network.
type networkMachine struct {
	t         *testing.T
	ctx       context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab       *lab.Lab
	namespace string
	kernel    *kernel.Machine
	systemd   string // its PID in the kernel
}

const networkCabling = `
ip netns add $0
ip link add $0 up type veth peer name uplink netns $0
ip address add 10.0.2.1/24 dev $0
ip address add 2001:db8::1/64 dev $0 nodad
ip -n $0 -batch - <<END
link add lan up type bridge
address add 10.0.2.2/24 dev lan
link set uplink up master lan
tuntap add t1 mode tap vnet_hdr
tuntap add t2 mode tap vnet_hdr
tuntap add t3 mode tap vnet_hdr
link set t1 up master lan
link set t2 up master lan
link set t3 up
address add 203.0.113.2/24 dev t3
END
for tap in lan t3; do ip netns exec $0 ethtool -K $tap tx off; done`

func newNetworkMachine(t *testing.T) *networkMachine {
	if os.Getenv("LUNAR_NETWORK_ROOT") == "" {
		t.Skip("`make suite NAME=install` runs it")
	}
	m := &networkMachine{t: t, namespace: fmt.Sprint("nn", os.Getpid())}
	m.ctx, m.lab = labtest.Open(t, testLimit, kernel.Executable, "dnsmasq", "ethtool")
	t.Cleanup(func() { exec.Command("sh", "-c", "ip link delete $0; ip netns delete $0", m.namespace).Run() })
	_, err := lab.Run(m.ctx, "sh", "-ec", networkCabling, m.namespace)
	labtest.Check(t, err)
	dhcp := exec.Command("ip", "netns", "exec", m.namespace, "dnsmasq", "--no-daemon", "--conf-file=/dev/null",
		"--no-resolv", "--no-hosts", "--leasefile-ro", "--dhcp-authoritative", "--dhcp-option=3", "--dhcp-option=6",
		"--dhcp-range=10.0.2.0,static", "--dhcp-host=02:00:00:00:01:01,"+leasedAddress,
		"--dhcp-range=203.0.113.0,static", "--dhcp-host=02:00:00:00:01:03,"+untouchedAddress,
		"--local=/example/", "--host-record=array.example,198.51.100.1")
	labtest.Check(t, dhcp.Start())
	t.Cleanup(func() {
		dhcp.Process.Kill()
		dhcp.Wait()
		if m.kernel == nil {
			return
		}
		if t.Failed() {
			out, _ := m.try("ip -br address; journalctl --no-pager -o short-monotonic -n 80")
			console, _ := os.ReadFile(m.lab.Path("console"))
			start, _ := os.ReadFile(m.lab.Path("state/log"))
			t.Logf("%s\n%s\n%s", console[max(0, len(console)-2000):], start, out)
		}
		m.kernel.PowerOff()
	})
	m.powerCycle(m.lab.Bin)
	m.sh("systemctl start lunard")
	m.await("ip -br address", leasedAddress, untouchedAddress)
	return m
}

// powerCycle cuts the power, and boots with the programs of a folder. It does not start lunard.
func (m *networkMachine) powerCycle(programs string) {
	if m.kernel != nil {
		m.kernel.PowerOff()
	}
	state := m.lab.Path("state")
	labtest.Check(m.t, os.MkdirAll(state, 0o755))
	here, err := os.Getwd()
	labtest.Check(m.t, err)
	m.kernel, err = kernel.Boot(m.ctx, kernel.Config{
		Namespace: m.namespace, Dir: m.lab.Path("kernel"), Console: m.lab.Path("console"), MiB: 1024, Pinned: true,
		Shared: []string{state},
		Taps:   []string{"t1,mac=02:00:00:00:01:01", "t2,mac=02:00:00:00:01:02", "t3,mac=02:00:00:00:01:03"},
	})
	labtest.Check(m.t, err)
	container, err := m.kernel.Start(m.ctx, kernel.Command{Log: filepath.Join(state, "log"), Argv: []string{
		"sh", here + "/testdata/network-machine.sh", os.Getenv("LUNAR_NETWORK_ROOT"),
		here + "/../../../..", programs, state,
	}})
	labtest.Check(m.t, err)
	go container.Wait(m.ctx)
	m.poll("systemd", func() (err error) {
		m.systemd, err = m.outside("pgrep", "-ox", "systemd")
		return err
	})
	m.await("systemctl is-active test.target")
}

// poll waits for a check that is too expensive to repeat without a pause.
func (m *networkMachine) poll(what string, check func() error) {
	m.t.Helper()
	eventually.NoError(m.t, what, func() error {
		err := check()
		if err != nil {
			time.Sleep(2 * time.Second)
		}
		return err
	})
}

// outside runs a program in the kernel, outside the container of systemd.
func (m *networkMachine) outside(argv ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.ctx), pageLimit)
	defer cancel()
	var out bytes.Buffer
	err := m.kernel.Run(ctx, kernel.Command{Argv: argv, Stdout: &out, Stderr: &out})
	if err != nil {
		err = fmt.Errorf("%q: %w: %s", argv, err, &out)
	}
	return strings.TrimSpace(out.String()), err
}

func (m *networkMachine) try(command string) (string, error) {
	return m.outside("nsenter", "-t", m.systemd, "-m", "-p", "sh", "-ec", command)
}

// check runs a command whose output must contain each text, or lack it if it starts with "!".
func (m *networkMachine) check(command string, texts []string) (string, error) {
	out, err := m.try(command)
	for _, text := range texts {
		if part, absent := strings.CutPrefix(text, "!"); err == nil && strings.Contains(out, part) == absent {
			err = fmt.Errorf("%s: want %q in\n%s", command, text, out)
		}
	}
	return out, err
}

func (m *networkMachine) sh(command string, texts ...string) string {
	m.t.Helper()
	out, err := m.check(command, texts)
	labtest.Check(m.t, err)
	return out
}

func (m *networkMachine) await(command string, texts ...string) {
	m.t.Helper()
	m.poll(command, func() error {
		_, err := m.check(command, texts)
		return err
	})
}
