package systemd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

var errDiffers = errors.New("the data differs")

// waitLimit bounds each wait for the machine.
const waitLimit = time.Minute

// nspawnMachine is a Debian booted by systemd-nspawn.
type nspawnMachine struct {
	t      *testing.T
	name   string
	log    string
	cmd    *exec.Cmd
	leader string // PID of its systemd
	ended  chan error
	began  time.Time
}

// requireArtifacts returns the files that `make suite NAME=systemd` has built, or skips the test.
func requireArtifacts(t *testing.T) (root, deb string) {
	t.Helper()
	root, deb = os.Getenv("LUNAR_ROOT"), os.Getenv("LUNAR_DEB")
	if root == "" || deb == "" {
		t.Skip("needs LUNAR_ROOT and LUNAR_DEB: make suite NAME=systemd")
	}
	return root, deb
}

// boot starts a machine whose changes are discarded at its end. args go to systemd-nspawn.
func boot(t *testing.T, name string, args ...string) *nspawnMachine {
	t.Helper()
	root, deb := requireArtifacts(t)
	return bootRoot(t, name, root, filepath.Dir(deb), args...)
}

// bootRoot is like boot, for a given Debian root. The folder packages appears as /deb.
func bootRoot(t *testing.T, name, root, packages string, args ...string) *nspawnMachine {
	t.Helper()
	m := &nspawnMachine{t: t, name: fmt.Sprintf("%s-%d", name, os.Getpid()), ended: make(chan error, 1), began: time.Now()}
	groups := m.createCgroups()
	m.log = filepath.Join(t.TempDir(), "console")
	console, err := os.Create(m.log)
	labtest.Check(t, err)
	defer console.Close()
	enter := ""
	for _, g := range groups {
		enter += "echo $$ >" + g + "/cgroup.procs; "
	}
	all := append([]string{"-ec", enter + `exec systemd-nspawn "$@"`, "sh",
		"--boot", "--quiet", "--directory=" + root, "--machine=" + m.name,
		"--hostname=" + name, "--register=no", "--keep-unit", "--volatile=overlay", "--console=pipe", "--kill-signal=SIGRTMIN+4",
		"--capability=all", "--bind-ro=" + packages + ":/deb", "--bind=/dev/fuse"}, args...)
	m.cmd = exec.Command("/bin/sh", append(all, "systemd.unit=multi-user.target")...)
	m.cmd.Env = append(os.Environ(), "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "SYSTEMD_SECCOMP=0")
	m.cmd.Stdout, m.cmd.Stderr = console, console
	labtest.Check(t, m.cmd.Start())
	go func() { m.ended <- m.cmd.Wait() }()
	t.Cleanup(func() { m.end(groups) })
	m.wait("its systemd", func() bool { m.leader = m.findLeader(); return m.leader != "" })
	m.wait("multi-user.target", func() bool { _, err := m.try("systemctl is-active multi-user.target"); return err == nil })
	return m
}

// createCgroups makes a control group of the machine's own in each hierarchy that systemd uses.
func (m *nspawnMachine) createCgroups() (made []string) {
	for _, base := range []string{"/sys/fs/cgroup/systemd", "/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		if _, err := os.Stat(base + "/cgroup.procs"); err != nil {
			continue
		}
		labtest.Check(m.t, os.Mkdir(base+"/"+m.name, 0o755))
		made = append(made, base+"/"+m.name)
	}
	return made
}

func (m *nspawnMachine) findLeader() string {
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", m.cmd.Process.Pid))
	for _, pid := range strings.Fields(string(children)) {
		if comm, _ := os.ReadFile("/proc/" + pid + "/comm"); strings.TrimSpace(string(comm)) == "systemd" {
			return pid
		}
	}
	return ""
}

func (m *nspawnMachine) end(groups []string) {
	if m.t.Failed() {
		text, _ := os.ReadFile(m.log)
		out, _ := m.try("journalctl --no-pager -n 60 -o short-monotonic")
		m.t.Logf("console of %s:\n%s\njournal:\n%s", m.name, text, out)
	}
	m.powerOff()
	for _, g := range groups {
		out, err := exec.Command("find", g, "-depth", "-type", "d", "-exec", "rmdir", "{}", ";").CombinedOutput()
		if err != nil {
			m.t.Errorf("control group %s: %v %s", g, err, out)
		}
	}
}

// powerOff shuts the machine down cleanly and returns how long that took.
func (m *nspawnMachine) powerOff() time.Duration {
	if m.cmd == nil {
		return 0
	}
	began := time.Now()
	_ = m.cmd.Process.Signal(os.Signal(sigterm))
	select {
	case <-m.ended:
	case <-time.After(2 * waitLimit):
		m.t.Errorf("%s does not shut down", m.name)
		_ = m.cmd.Process.Kill()
		<-m.ended
	}
	m.cmd = nil
	return time.Since(began)
}

// try runs a shell command in the machine.
func (m *nspawnMachine) try(command string) (string, error) {
	return m.runInNamespaces([]string{"-a", "--"}, "/bin/sh", "-c", command)
}

// runInNamespaces runs a command in some of the machine's namespaces.
func (m *nspawnMachine) runInNamespaces(namespaces []string, command ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter", append(append([]string{"-t", m.leader}, namespaces...), command...)...)
	// An initiator whose target has gone would retry forever.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "SYSTEMD_PAGER=", "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C.UTF-8"}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// sh is like try, but fails the test on an error.
func (m *nspawnMachine) sh(command string) string {
	m.t.Helper()
	out, err := m.try(command)
	if err != nil {
		m.t.Fatalf("%s: %s: %v\n%s", m.name, command, err, out)
	}
	return out
}

// show runs a command and prints it with its output, for the log of the run.
func (m *nspawnMachine) show(command string) string {
	m.t.Helper()
	out, err := m.try(command)
	m.t.Logf("%6.2fs %s # %s (%v)\n%s", time.Since(m.began).Seconds(), m.name, command, err, out)
	return out
}

func (m *nspawnMachine) wait(what string, done func() bool) time.Duration {
	m.t.Helper()
	began := time.Now()
	for !done() {
		if time.Since(began) > waitLimit {
			m.t.Fatalf("%s: not within %v: %s", m.name, waitLimit, what)
		}
		time.Sleep(20 * time.Millisecond)
	}
	return time.Since(began)
}

// property returns a property of a systemd unit.
func (m *nspawnMachine) property(unit, property string) string {
	m.t.Helper()
	return m.sh("systemctl show --value --property=" + property + " '" + unit + "'")
}

// awaitProperty waits for a unit's property. Of its StatusText, want is a part.
func (m *nspawnMachine) awaitProperty(unit, property, want string) time.Duration {
	m.t.Helper()
	return m.wait(fmt.Sprintf("%s of %s is %q", property, unit, want), func() bool {
		got := m.property(unit, property)
		return got == want || property == "StatusText" && strings.Contains(got, want)
	})
}

// initiator does I/O on LUN 0 of the target by QEMU's initiator, in the machine's network.
func (m *nspawnMachine) initiator(address string, commands ...string) error {
	args := []string{"qemu-io", "-f", "raw"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	out, err := m.runInNamespaces([]string{"-n", "--"}, append(args, "iscsi://"+address+":3260/"+iqn+"/0")...)
	if err == nil && strings.Contains(out, "verification failed") {
		err = errDiffers
	}
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// initiatorLoad is an initiator that writes and reads back, again and again.
type initiatorLoad struct {
	m      *nspawnMachine
	halt   chan struct{}
	ended  chan struct{}
	rounds int
	worst  time.Duration
	err    error
}

// startLoad starts a load at an offset in MiB, and waits for its first round. Each round uses a new session.
func (m *nspawnMachine) startLoad(address string, at int) *initiatorLoad {
	l := &initiatorLoad{m: m, halt: make(chan struct{}), ended: make(chan struct{})}
	running := make(chan struct{})
	go func() {
		defer close(l.ended)
		for l.err == nil {
			select {
			case <-l.halt:
				return
			default:
			}
			began, pattern := time.Now(), l.rounds%200+1
			round := fmt.Sprintf("write -P %d %dM 1M,read -P %[1]d %[2]dM 1M,", pattern, at)
			l.err = m.initiator(address, strings.Split(strings.Repeat(round, 20)+"flush", ",")...)
			l.worst = max(l.worst, time.Since(began))
			if l.rounds++; l.rounds == 1 {
				close(running)
			}
		}
	}()
	<-running
	return l
}

// stop ends the load and returns a summary. An initiator error fails the test.
func (l *initiatorLoad) stop() string {
	l.m.t.Helper()
	close(l.halt)
	<-l.ended
	if l.err != nil || l.rounds < 2 {
		l.m.t.Errorf("the initiator, after %d rounds: %v", l.rounds, l.err)
	}
	return fmt.Sprintf("%d rounds of I/O, the longest %v", l.rounds, l.worst.Round(time.Millisecond))
}

func execute(command ...string) (string, error) {
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	return string(out), err
}
