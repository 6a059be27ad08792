package systemd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// TestAdministratorCommands runs hooks and fence agents under the packaged units.
func TestAdministratorCommands(t *testing.T) {
	requireArtifacts(t)
	dev, kept := disk(t), t.TempDir()
	m := boot(t, "node1", "--private-network", "--bind="+dev, "--bind="+kept+":/kept")
	installAndServe(m, dev)
	m.sh(`test "$(stat -c %U:%a /run/lunar-hook.sock /run/lunar-fence.sock | uniq)" = root:600`)
	m.step("privileges", func() { checkHookPrivileges(m) })
	m.step("background", func() { checkHookProcesses(m) })
	m.step("agents", func() { checkAgentUnit(m) })
	m.step("upgrade", func() { // after a downgrade, which takes the units away but leaves them active
		m.sh("rm /lib/systemd/system/lunar-hook.socket /lib/systemd/system/lunar-fence.socket; systemctl daemon-reload")
		m.sh("dpkg --force-confold -i /deb/" + filepath.Base(os.Getenv("LUNAR_DEB_NEXT")))
		m.sh("test -S /run/lunar-hook.sock && test -S /run/lunar-fence.sock")
		m.sh(setHook + "--before true --after true")
		m.expect(true, setHook+"--test")
		m.checkReadable()
	})
	m.step("shutdown", func() { checkThawAtShutdown(m, kept) })
}

const setHook = "lunarctl image hook Volume1/vm.img "

// writeFile creates an executable file in the machine.
func (m *nspawnMachine) writeFile(path, text string) {
	m.t.Helper()
	m.sh("cat >" + path + " <<'END'\n" + text + "\nEND\nchmod 700 " + path)
}

// expect runs a command, and checks whether it succeeds and what it prints.
func (m *nspawnMachine) expect(succeeds bool, command string, parts ...string) {
	m.t.Helper()
	out, err := m.try(command)
	if (err == nil) != succeeds {
		m.t.Errorf("%s: %v\n%s", command, err, out)
	}
	for _, part := range parts {
		if !strings.Contains(out, part) {
			m.t.Errorf("%s does not print %q:\n%s", command, part, out)
		}
	}
}

// awaitSuccess repeats a command until it succeeds.
func (m *nspawnMachine) awaitSuccess(command string) {
	m.t.Helper()
	m.wait(command, func() bool { _, err := m.try(command); return err == nil })
}

func checkHookPrivileges(m *nspawnMachine) {
	m.sh("mkdir -p /root/.ssh && echo key >/root/.ssh/id")
	m.writeFile("/root/freeze.sh", `#!/bin/sh -e
echo "$LUNAR_PHASE $(cat ~/.ssh/id) $(runuser -u nobody -- id -un)" | tee -a /var/log/freeze.log`)
	m.sh(setHook + "--before '/root/freeze.sh hunter2' --after /root/freeze.sh")
	m.sh("lunarctl snapshot create Volume1/vm.img --name quiet")
	m.expect(true, "cat /var/log/freeze.log", "before key nobody\nafter key nobody")
	m.expect(true, setHook+"--test", "before: exit status 0\n  before key nobody\nafter: exit status 0")
	m.sh(setHook + "--before 'echo no database; exit 3 # hunter2' --after true")
	m.expect(false, setHook+"--test", "exit status 3\n  no database\nafter: exit status 0")
	m.awaitSuccess("journalctl --no-pager -o cat -u 'lunar-hook@*' | grep -x 'no database'")
	m.sh("journalctl --sync && ! journalctl --no-pager -o verbose | grep hunter2")
}

// checkHookProcesses checks that a hook may leave a process behind, unless the hook exceeds its limit.
func checkHookProcesses(m *nspawnMachine) {
	m.sh(setHook + "--before 'setsid sleep 1001 >/dev/null 2>&1 & sleep 0.2' && " + setHook + "--test")
	m.awaitSuccess("! systemctl list-units --no-legend 'lunar-hook@*' | grep .")
	m.sh("pgrep -fx 'sleep 1001'")
	m.sh(setHook + "--limit 3s --before 'setsid sleep 1002 >/dev/null 2>&1 & sleep 1003'")
	m.expect(false, setHook+"--test", "not finished within the hook's limit of 3s")
	m.sh("! pgrep -fx 'sleep 100[23]'")
}

// checkAgentUnit checks that a hanging agent is killed and is a failure, whichever process ends first.
func checkAgentUnit(m *nspawnMachine) {
	m.writeFile("/root/custom", "#!/bin/sh\ntouch /root/fenced")
	m.writeFile("/root/hanging", "#!/bin/sh\nsetsid sleep 1004 >/dev/null 2>&1 &\nsleep 1005")
	configure := func(timeout string) {
		m.writeFile("/etc/lunar/lunard.toml", `[fence]
agent = ["/root/custom"]
agent_timeout = "`+timeout+`"
devices = [{ node = "node2", agent = "/root/hanging" }]`)
		m.sh("systemctl restart lunard")
	}
	const test, noneLeft = "lunarctl node fence node2 --test", "! pgrep -fx 'sleep 100[45]'"
	configure("3s")
	m.expect(true, "lunarctl node fence node1 --test && test ! -e /root/fenced", "/root/custom is executable")
	m.expect(false, test, "deadline exceeded")
	m.sh(noneLeft)

	configure("5m")
	for _, unit := range []string{"'lunar-fence@*'", "lunard"} {
		m.sh("rm -f /root/status; (" + test + "; echo $? >/root/status) >/dev/null 2>&1 &")
		m.awaitSuccess("pgrep -fx 'sleep 1004'")
		m.sh("systemctl kill --kill-who=main --signal=KILL " + unit)
		m.awaitSuccess("grep '^[1-9]' /root/status")
		m.awaitSuccess(noneLeft)
	}
	m.awaitSuccess("lunarctl volume list")
}

// checkThawAtShutdown powers the machine off while a hook's first command runs.
func checkThawAtShutdown(m *nspawnMachine, kept string) {
	m.writeFile("/root/freeze.sh", `#!/bin/sh
touch /kept/frozen
while systemctl is-active --quiet lunard; do sleep 0.05; done`)
	m.sh(setHook + "--limit 1m --before /root/freeze.sh --after 'touch /kept/thawed'")
	m.sh("lunarctl snapshot create Volume1/vm.img --name last >/dev/null 2>&1 &")
	m.awaitSuccess("test -e /kept/frozen")
	m.powerOff()
	_, err := os.Stat(kept + "/thawed")
	labtest.Check(m.t, err)
}
