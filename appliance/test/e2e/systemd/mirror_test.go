package systemd

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// serverWaitLimit bounds each wait for a server. Its kernel starts programs slowly.
const serverWaitLimit = 3 * time.Minute

// server is a Debian with systemd and udev on a kernel of its own. A container cannot hold a copy of a mirror.
type server struct {
	t       *testing.T
	ctx     context.Context
	host    *lab.Host
	name    string
	address string
}

// TestOnMirror installs the package on three servers, and mirrors a volume between the first two.
func TestOnMirror(t *testing.T) {
	all := bootServers(t, 3)
	first, second, third := all[0], all[1], all[2]
	first.sh("lunarctl cluster init")
	for _, s := range all[1:] {
		s.sh("lunarctl cluster join " + first.address + " --token " + first.sh("lunarctl cluster token"))
	}
	const hasNoMirrorModules = "test ! -e /sys/module/nbd && test ! -e /sys/module/raid1"
	first.sh(hasNoMirrorModules)
	first.sh("lunarctl volume add n1:" + first.addDisk() + " n2:" + second.addDisk() + " --name Volume1 --format xfs")
	first.sh("lunarctl image create Volume1/vm.img --size 64MiB && lunarctl target create --allow all " + iqn)
	first.sh("lunarctl target map " + iqn + " Volume1/vm.img")
	first.awaitCurrentCopies()
	third.awaitIO("write -P 7 0 4M")
	third.sh(hasNoMirrorModules)
	first.coordinate()
	first.checkGateProcess()
	first.checkLegs()

	first.sh("kill -KILL $(systemctl show -P MainPID lunard)")
	third.awaitIO("write -P 8 4M 4M")
	first.await("test $(systemctl show -P NRestarts lunard) = 1 && systemctl is-active lunard")
	first.awaitCurrentCopies()

	second.coordinate()
	second.sh("systemctl stop lunard-iscsi.socket lunard")
	second.sh("test $(systemctl show -P Result lunard) = success")
	second.await("! ls /sys/block | grep -e md_lunar -e 'nbd....' && ! pgrep -af ^/usr/sbin/lunard")
	first.awaitIO("read -P 7 0 4M", "read -P 8 4M 4M")
}

// bootServers returns servers named n1 and so on, with the package installed.
func bootServers(t *testing.T, count int) (all []*server) {
	root, deb := os.Getenv("LUNAR_SERVER_ROOT"), os.Getenv("LUNAR_DEB")
	if root == "" || deb == "" {
		t.Skip("needs LUNAR_SERVER_ROOT and LUNAR_DEB: make suite NAME=mirror")
	}
	ctx, l := labtest.Open(t, 20*time.Minute, "qemu-io")
	l.PinKernels = true
	network, err := l.Network(ctx)
	labtest.Check(t, err)
	script, err := filepath.Abs("boot.sh")
	labtest.Check(t, err)
	for i := range count {
		s := &server{t: t, ctx: ctx, name: fmt.Sprint("n", i+1)}
		s.host, err = l.KernelHost(ctx, s.name, 1024, network)
		labtest.Check(t, err)
		s.address = s.host.Address(network).String()
		_, err = s.host.Start(ctx, "unshare", "--pid", "--mount", "--fork", "bash", "-e", script, root, filepath.Dir(deb))
		labtest.Check(t, err)
		t.Cleanup(s.powerOff)
		all = append(all, s)
	}
	var installing sync.WaitGroup
	for _, s := range all {
		s.await("systemctl is-active multi-user.target")
		installing.Go(func() { s.install(filepath.Base(deb)) })
	}
	installing.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return all
}

func (s *server) install(deb string) {
	config := fmt.Sprintf("[cluster]\naddress = %q\nlease = %q\n[engine]\nrings = 1\nbuffer_pool_mib = 32\n",
		s.address, lab.DefaultLease)
	_, err := s.try("mkdir /etc/lunar && echo '" + config + "' >/etc/lunar/lunard.toml && " +
		"dpkg --force-confold -i /deb/" + deb + " && systemctl is-active lunard")
	if err != nil {
		s.t.Error(err)
	}
}

func (s *server) powerOff() {
	if s.t.Failed() {
		s.ctx = context.WithoutCancel(s.ctx)
		out, err := s.try("lunarctl volume show Volume1; systemctl --failed; journalctl --no-pager -n 100")
		s.t.Logf("%s: %v\n%s", s.name, err, out)
	}
	s.host.PowerOff()
}

// try runs a script in the server's Debian.
func (s *server) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(s.ctx, serverWaitLimit)
	defer cancel()
	const enter = `exec nsenter --target "$(pgrep -ox systemd)" --pid --mount env -u LUNAR_SOCKET sh -c "$1"`
	out, err := s.host.Shell(ctx, enter, script)
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return strings.TrimSpace(out), err
}

func (s *server) sh(script string) string {
	s.t.Helper()
	out, err := s.try(script)
	labtest.Check(s.t, err)
	return out
}

// poll repeats an attempt until it succeeds. It pauses, because each attempt takes the server's processor.
func (s *server) poll(attempt func() (string, error)) {
	s.t.Helper()
	labtest.Check(s.t, lab.Poll(serverWaitLimit, func() error {
		_, err := attempt()
		if err != nil {
			time.Sleep(time.Second)
		}
		return err
	}))
}

func (s *server) await(script string) {
	s.t.Helper()
	s.poll(func() (string, error) { return s.try(script) })
}

// awaitIO repeats commands of qemu-io on the LUN until they succeed.
func (s *server) awaitIO(commands ...string) {
	s.t.Helper()
	s.poll(func() (string, error) { return lab.QemuIO(s.ctx, "iscsi://"+s.address+"/"+iqn+"/0", commands...) })
}

func (s *server) awaitCurrentCopies() {
	s.t.Helper()
	s.await(`test "$(lunarctl volume show Volume1 --json | grep -c '"state": *"current"')" = 2`)
}

func (s *server) addDisk() (path string) {
	s.t.Helper()
	const file = lab.ScratchDir + "/disk"
	out, err := s.host.Shell(s.ctx, "truncate -s 400M "+file+" && losetup --find --show --direct-io=on "+file)
	labtest.Check(s.t, err)
	return strings.TrimSpace(out)
}

// coordinate makes the server the volume's coordinator.
func (s *server) coordinate() {
	s.t.Helper()
	const coordinates = "systemctl show -P StatusText " + unit + " | grep 'coordinated here'"
	s.await(coordinates + " || { lunarctl volume move Volume1 --to " + s.name + "; false; }")
}

// checkGateProcess checks that the gate process runs in the unit's sandbox, and still has its protections.
func (s *server) checkGateProcess() {
	s.t.Helper()
	const memallocNoIO = "0x80000" // the task flag that PR_SET_IO_FLUSHER sets
	process := "/proc/" + s.sh("pgrep --full --exact '/usr/sbin/lunard gates'")
	s.sh("grep -E '^Seccomp:\\s+2' " + process + "/status")
	s.sh("grep -E ' /sys sysfs ro,' " + process + "/mounts")
	s.sh("grep -E '^VmLck:\\s+[1-9]' " + process + "/status")
	s.sh("test $(($(cut -d' ' -f9 " + process + "/stat) & " + memallocNoIO + ")) != 0")
}

// checkLegs checks that the package's rules keep udev away from the array and from the device of each copy.
func (s *server) checkLegs() {
	s.t.Helper()
	devices := strings.Fields(s.sh("ls -d /sys/block/md_lunar_* /sys/block/md_lunar_*/slaves/*"))
	if len(devices) != 3 {
		s.t.Fatalf("%s: want an array and two legs, got %q", s.name, devices)
	}
	for _, device := range devices {
		s.await("udevadm info " + device + " | grep UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG=1")
	}
}
