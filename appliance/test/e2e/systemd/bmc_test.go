package systemd

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

const bmcPassword = "correct-horse-7"

// fenceDevice is how node1 and node3 fence node2. The agent waits longer for the BMC than lunard waits for the agent.
const fenceDevice = `[fence]
agent = ["/root/custom"]
agent_timeout = "10s"
boot_grace = "0s"
[[fence.devices]]
node = "node2"
agent = "fence_ipmilan"
password_file = "/etc/lunar/bmc.password"
options = { ip = "192.0.2.1", username = "admin", lanplus = true, cipher = 3, ipmitool_timeout = 30 }
`

// TestFenceByBMC has Debian's fence_ipmilan power off a coordinator that has lost its network. The BMC is OpenIPMI's
// simulator. It hangs at first, and the volume must not be taken over until it answers.
func TestFenceByBMC(t *testing.T) {
	if os.Getenv("LUNAR_BMC") == "" {
		t.Skip("needs a root with fence-agents: make suite NAME=fence")
	}
	all := bootCluster(t, func(m *nspawnMachine) {
		m.writeFile("/root/custom", "#!/bin/sh\nexit 1") // lunard cannot see it, but must accept it
		m.sh("cat >>/etc/lunar/lunard.toml <<'END'\n" + fenceDevice + "END")
	})
	first, victim, third := all[0], all[1], all[2]
	bmc := startBMC(t, first, victim)

	const test = "lunarctl node fence node2 --test"
	first.expect(false, test, "bmc.password")
	first.writeFile("/etc/lunar/bmc.password", "wrong")
	first.expect(false, test, "fence_ipmilan status node2: exit status 1")
	for _, m := range []*nspawnMachine{first, third} {
		m.writeFile("/etc/lunar/bmc.password", bmcPassword)
		m.expect(true, test, "node node2 is powered on")
	}
	labtest.Check(t, os.WriteFile(bmc.offMark, nil, 0o600)) // as the BMC of another machine would answer
	first.expect(false, test, "addresses another machine")
	labtest.Check(t, os.Remove(bmc.offMark))
	first.expect(true, "lunarctl volume show Volume1", "fence_ipmilan")

	first.sh("lunarctl volume move Volume1 --to node2")
	labtest.Check(t, first.initiator("192.0.2.1", "write -P 7 0 4M", "flush"))
	labtest.Check(t, bmc.process.Signal(syscall.SIGSTOP))
	victim.sh("ip link set host0 down")
	journals := func() string {
		const read = "journalctl --no-pager --all -o verbose"
		return first.sh(read) + third.sh(read)
	}
	first.wait("the agent's timeout", func() bool { return strings.Contains(journals(), "fence agent has failed") })
	if text := journals(); !strings.Contains(text, "deadline exceeded") || strings.Contains(text, "node fenced") {
		t.Fatal("the hanging agent was not killed, or counts as a success")
	}
	first.sh("test $(pgrep -c ipmitool) -le 1")
	victim.sh("true")

	labtest.Check(t, bmc.process.Signal(syscall.SIGCONT))
	victim.awaitPowerOff()
	first.checkReadable()
	labtest.Check(t, first.initiator("192.0.2.1", "write -P 8 8M 1M", "flush"))
	first.expect(true, test, "node node2 is powered off")
	text := journals()
	if !strings.Contains(text, "fence_ipmilan off node2: exit 0") || strings.Contains(text, bmcPassword) {
		t.Error("the journals lack the proof, or have the password")
	}
}

// simulatedBMC is an ipmi_sim that controls a machine's power.
type simulatedBMC struct {
	process *os.Process
	offMark string // while this file exists, the BMC reports that the power is off
}

// startBMC starts the victim's BMC at the address of host, in the network namespace of host.
func startBMC(t *testing.T, host, victim *nspawnMachine) simulatedBMC {
	dir := t.TempDir()
	const methods = " md5\n"
	for name, text := range map[string]string{
		// Killing a machine's init process kills all its processes.
		"power": fmt.Sprintf(`#!/bin/sh
case "$*" in
"get power") if [ -e %[1]s/off ] || [ ! -e /proc/%[2]s ]; then echo power:0; else echo power:1; fi ;;
"set power 0") [ ! -e /proc/%[2]s ] || kill -KILL %[2]s ;;
*) exit 1 ;;
esac
`, dir, victim.leader),
		"lan.conf": "name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr 192.0.2.1 623\npriv_limit admin\n" +
			"allowed_auths_user" + methods + "allowed_auths_operator" + methods + "allowed_auths_admin" + methods +
			"guid 000102030405060708090a0b0c0d0e0f\nendlan\nchassis_control \"" + dir + "/power\"\n" +
			"user 2 true \"admin\" \"" + bmcPassword + "\" admin 10" + methods,
		"commands": "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 1 1 1 0x80 1 1\nmc_enable 0x20\n",
	} {
		labtest.Check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700))
	}
	cmd := exec.Command("nsenter", "-t", host.leader, "-n", "--",
		"ipmi_sim", "-n", "-c", dir+"/lan.conf", "-f", dir+"/commands", "-s", dir)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	labtest.Check(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	host.awaitSuccess("ss -Huln sport = 623 | grep .")
	return simulatedBMC{process: cmd.Process, offMark: dir + "/off"}
}
