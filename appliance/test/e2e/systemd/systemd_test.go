package systemd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	iqn     = "iqn.2026-01.io.lunar:systemd"
	sigterm = unix.SIGTERM
	unit    = "lunar-volume@Volume1.service"
)

// disk creates a loop device on the host.
func disk(t *testing.T) string {
	t.Helper()
	l, err := lab.Open(t.TempDir(), "/nonexistent")
	labtest.Check(t, err)
	t.Cleanup(func() { labtest.Check(t, l.Close()) })
	loop, err := l.Loop("lun", 1<<30)
	labtest.Check(t, err)
	return loop.Path
}

// installAndServe installs the package and makes a volume with an image, exported as LUN 0.
func installAndServe(m *nspawnMachine, dev string) {
	m.t.Helper()
	_, deb := requireArtifacts(m.t)
	began := time.Now()
	m.sh("dpkg -i /deb/" + filepath.Base(deb))
	m.awaitProperty("lunard.service", "ActiveState", "active")
	m.t.Logf("installed and READY after %v", time.Since(began).Round(10*time.Millisecond))
	m.exportDisk(dev)
}

// exportDisk makes a volume with an image, exports the image as LUN 0, and writes what checkReadable expects.
func (m *nspawnMachine) exportDisk(dev string) {
	m.t.Helper()
	m.sh("lunarctl volume add " + dev + " --format xfs")
	m.sh("lunarctl image create Volume1/vm.img --size 64MiB && lunarctl target create " + iqn)
	m.sh("lunarctl target allow " + iqn + " all && lunarctl target map " + iqn + " Volume1/vm.img")
	labtest.Check(m.t, m.initiator("127.0.0.1", "write -P 7 0 4M", "flush"))
}

func (m *nspawnMachine) checkReadable() {
	m.t.Helper()
	var err error
	m.wait("the data is there", func() bool { err = m.initiator("127.0.0.1", "read -P 7 0 4M"); return err == nil })
}

func TestManaged(t *testing.T) {
	requireArtifacts(t)
	dev, second := disk(t), disk(t)
	m := boot(t, "node1", "--private-network", "--bind="+dev, "--bind="+second)
	t.Logf("booted after %v", time.Since(m.began).Round(10*time.Millisecond))
	installAndServe(m, dev)

	m.awaitProperty(unit, "ActiveState", "active")
	m.awaitProperty(unit, "StatusText", "coordinated here, on node1")
	m.awaitProperty("lunard.service", "StatusText", "coordinates Volume1")
	m.show("systemctl status --no-pager lunard")
	m.show("systemctl status --no-pager lunar-volume@Volume1")
	m.show("systemctl list-units --no-pager --no-legend 'lunar*'; systemctl --failed --no-legend")
	m.show("ps -o rss,args -C lunard,lunarctl")
	m.show("systemd-analyze security --no-pager lunard lunar-volume@Volume1 | grep Overall")
	m.show("systemd-analyze verify --man=no /lib/systemd/system/lunar*")

	m.step("files", func() { checkFiles(m) })
	m.step("owners", func() { checkOwnership(m) })
	m.step("qemu-img", func() { checkQEMUImg(m) })
	m.step("upload", func() { checkUpload(m) })
	m.step("backup", func() { checkBackup(m) })
	m.step("grow", func() { checkGrowExt4(m, second) })
	m.step("verbs", func() { checkSystemctl(m) })
	m.step("journal", func() { checkJournal(m) })
	m.step("restart", func() { checkRestart(m) })
	m.step("kill", func() { checkKill(m) })
	m.step("watchdog", func() { checkWatchdog(m) })
	m.step("configuration", func() { checkBadConfiguration(m) })
	m.step("upgrade", func() { checkUpgrade(m) })
	m.step("purge", func() { checkPurge(m, dev) })
}

// step runs a named part of the test.
func (m *nspawnMachine) step(name string, do func()) {
	whole := m.t
	defer func() { m.t = whole }()
	whole.Run(name, func(t *testing.T) {
		m.t = t
		do()
	})
}

// checkFiles checks that the volumes appear as files while lunard runs, and that the systemd
// sandbox permits all that lunard needs.
func checkFiles(m *nspawnMachine) {
	const whole = `test "$(head -c 4194304 /ClusterStorage/Volume1/vm.img | tr -d '\007' | wc -c)" = 0 && mountpoint -q /ClusterStorage`
	seen := func() {
		m.t.Helper()
		m.wait("the image is a file", func() bool { _, err := m.try(whole); return err == nil })
	}
	seen()
	m.sh("systemctl restart lunard")
	seen()
	m.sh("kill -9 " + m.property("lunard.service", "MainPID"))
	m.wait("another lunard", func() bool {
		return m.property("lunard.service", "NRestarts") != "0" && m.property("lunard.service", "ActiveState") == "active"
	})
	seen()
	m.show("grep ClusterStorage /proc/mounts; ls -l /ClusterStorage/Volume1; " +
		"journalctl --no-pager -o cat -u lunard -g 'files are available|registered|priority'")
	m.sh("systemctl stop lunard")
	m.sh("! mountpoint -q /ClusterStorage && test -z \"$(ls /ClusterStorage)\"")
	m.sh("systemctl start lunard")
	seen()
	m.awaitProperty(unit, "ActiveState", "active")
	lacks := []string{"not scheduled in real time", "priority not raised"}
	if strings.Contains(m.sh("grep 'locked memory' /proc/1/limits; grep 'locked memory' /proc/$(systemctl show --value -p MainPID lunard)/limits"), "unlimited") {
		// These apply only where the host allows raising the limit.
		lacks = append(lacks, "buffer pool not registered", "memory is not locked")
	}
	for _, words := range lacks {
		if out, err := m.try("journalctl --no-pager -o cat -u lunard | grep -F '" + words + "'"); err == nil {
			m.t.Errorf("lunard lacks something under the unit: %s", out)
		}
	}
	// The sandbox must allow sched_setattr(2), which the guard uses for real-time priority and chrt
	// for deadline scheduling. It blocks chrt's call for the other policies.
	const confined = "systemd-run --quiet --wait -p RestrictRealtime=yes -p SystemCallFilter=@system-service -p SystemCallFilter=~@resources "
	m.sh(confined + "-p SystemCallFilter=sched_setattr chrt -d --sched-runtime 1000000 --sched-deadline 10000000 --sched-period 10000000 0 true")
	if _, err := m.try(confined + "-p SystemCallFilter=@resources chrt -f 10 true"); err == nil {
		m.t.Error("sched_setscheduler(2) is open")
	}
}

// checkOwnership creates files as another user, and changes them and their owner as root.
func checkOwnership(m *nspawnMachine) {
	const folder = "/ClusterStorage/Volume1/owners"
	const asUser = "setpriv --reuid=1234 --regid=1234 --clear-groups "
	for _, command := range []string{
		"mkdir " + folder + " && chown 1234:1234 " + folder,
		"cd " + folder + " && " + asUser + "sh -c 'echo text >file && chmod 640 file && mkdir below && ln -s file link && mkfifo pipe'",
		`test "$(stat -c %u:%g:%a ` + folder + `/file)" = 1234:1234:640`,
		"chmod 600 " + folder + "/file && touch -d 2001-01-01 " + folder + "/file",
		"chown 64055:64055 " + folder + "/file && chown 0:0 " + folder + "/file && rm -r " + folder,
	} {
		if out, err := m.try(command); err != nil {
			m.t.Errorf("%s: %v: %s", command, err, out)
		}
	}
}

// checkQEMUImg creates images in the machine's /ClusterStorage with the host's qemu-img.
func checkQEMUImg(m *nspawnMachine) {
	const file = "/ClusterStorage/Volume1/created"
	const script = `qemu-img create -f $1 $0 64M && qemu-io -f $1 -c 'write -P 5 1M 1M' -c 'read -P 5 1M 1M' $0`
	for _, format := range []string{"raw", "qcow2"} {
		if out, err := execute("sh", "-c", script, "/proc/"+m.leader+"/root"+file, format); err != nil {
			m.t.Fatalf("%s: %v: %s", format, err, out)
		}
		m.sh("test -s " + file + " && rm " + file)
	}
}

// checkUpload has lunar-convert@.service convert an uploaded qcow2 file.
func checkUpload(m *nspawnMachine) {
	const script = `cd $1 && head -c 1M /dev/urandom >root/a.raw && qemu-img convert -O qcow2 root/a.raw root/a.qcow2 &&
		curl -sS --fail-with-body --unix-socket $1/run/lunar/lunard.sock -T root/a.qcow2 \
		"http://lunard/v1/uploads/Volume1/uploaded.img?size=$(stat -c %s root/a.qcow2)"`
	if out, err := execute("sh", "-c", script, "sh", "/proc/"+m.leader+"/root"); err != nil {
		m.t.Fatalf("%v: %s\n%s", err, out, m.sh("journalctl --no-pager -u 'lunar-convert*'"))
	}
	m.sh("cmp /root/a.raw /ClusterStorage/Volume1/uploaded.img")
	m.sh("lunarctl image delete Volume1/uploaded.img --force")
	if m.property("lunar-convert.socket", "NAccepted") == "0" {
		m.t.Error("lunard has run qemu-img itself")
	}
}

// checkGrowExt4 grows an ext4 that covers half of dev. Without the capability, lunard asks lunar-grow@.service.
func checkGrowExt4(m *nspawnMachine, dev string) {
	m.sh("mkfs.ext4 -q -b 4096 " + dev + " 512M && lunarctl volume add " + dev + " --name Small")
	defer m.sh("lunarctl volume eject Small && e2fsck -fn " + dev)
	if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has != 1 {
		out, err := m.try("lunarctl volume grow Small")
		if err == nil || !strings.Contains(out, "CAP_SYS_RESOURCE") || m.property("lunar-grow.socket", "NAccepted") != "1" {
			m.t.Fatalf("the service did not pass the kernel's refusal on: %v: %s", err, out)
		}
		m.t.Skip("this machine lacks CAP_SYS_RESOURCE")
	}
	m.sh("lunarctl volume grow Small && lunarctl image create Small/large.img --size 700MiB --thick")
}

// checkSystemctl takes the volume offline and online, with systemctl and by other means.
func checkSystemctl(m *nspawnMachine) {
	began := time.Now()
	m.sh("systemctl stop lunar-volume@Volume1")
	m.t.Logf("systemctl stop took %v", time.Since(began).Round(time.Millisecond))
	m.show("systemctl status --no-pager -n 5 lunar-volume@Volume1; lunarctl volume list")
	if err := m.initiator("127.0.0.1", "read 0 4k"); err == nil {
		m.t.Error("the LUN is served while its volume is off line")
	}
	began = time.Now()
	m.sh("systemctl start lunar-volume@Volume1")
	m.t.Logf("systemctl start took %v", time.Since(began).Round(time.Millisecond))
	m.checkReadable()
	m.sh("lunarctl volume offline Volume1")
	m.awaitProperty(unit, "ActiveState", "inactive")
	m.sh("lunarctl volume online Volume1")
	m.awaitProperty(unit, "ActiveState", "active")
	if out, err := m.try("systemctl start lunar-volume@None"); err == nil {
		m.t.Errorf("a volume that is none was started: %s", out)
	}
	m.show("systemctl status --no-pager lunar-volume@None")
	m.sh("systemctl reset-failed")
	m.sh("lunarctl volume rename Volume1 a-b.c")
	m.awaitProperty(unit, "ActiveState", "inactive")
	m.awaitProperty("lunar-volume@a-b.c.service", "ActiveState", "active")
	m.sh(`systemctl stop "$(systemd-escape --template=lunar-volume@.service a-b.c)"; systemctl stop lunar-volume@a-b.c`)
	m.sh(`systemctl start "$(systemd-escape --template=lunar-volume@.service a-b.c)"`)
	m.sh("lunarctl volume rename a-b.c Volume1")
	m.awaitProperty(unit, "ActiveState", "active")
}

func checkJournal(m *nspawnMachine) {
	for _, filter := range []string{"VOLUME=Volume1", "VOLUME=Volume1 EPOCH=1", "NODE=node1 _SYSTEMD_UNIT=lunard.service", "-u lunar-volume@Volume1 _COMM=lunard"} {
		out := m.sh("journalctl --no-pager -o cat " + filter)
		if !strings.Contains(out, "Volume1") {
			m.t.Errorf("journalctl %s: %q", filter, out)
		}
	}
	m.show("journalctl --no-pager -o short-monotonic VOLUME=Volume1 | tail -5; journalctl --no-pager -n 1 -o verbose VOLUME=Volume1 | grep -E ' (VOLUME|NODE|EPOCH|EVENT|OBJECT_SYSTEMD_UNIT|_SYSTEMD_UNIT)='")
}

// checkRestart shows that an initiator which connects meanwhile waits and is not refused.
func checkRestart(m *nspawnMachine) {
	began := time.Now()
	m.sh("systemctl restart --no-block lunard")
	refused := 0
	for m.property("lunard.service", "ActiveState") != "active" || time.Since(began) < 300*time.Millisecond {
		if out, err := m.runInNamespaces([]string{"-n", "--"}, "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/3260"); err != nil {
			refused++
			m.t.Log(out)
		}
		if time.Since(began) > waitLimit {
			m.t.Fatal("it did not come back")
		}
	}
	m.t.Logf("restart took %v, %d connections refused", time.Since(began).Round(10*time.Millisecond), refused)
	if refused > 0 {
		m.t.Error("port 3260 was closed")
	}
	m.checkReadable()
	m.awaitProperty(unit, "ActiveState", "active")
}

// awaitRestartAfter disrupts lunard's process and waits until a new one serves.
func (m *nspawnMachine) awaitRestartAfter(what string) time.Duration {
	m.t.Helper()
	pid, began := m.property("lunard.service", "MainPID"), time.Now()
	m.sh(what + " " + pid)
	m.wait("another lunard is READY", func() bool {
		now := m.property("lunard.service", "MainPID")
		return now != pid && now != "0" && m.property("lunard.service", "ActiveState") == "active"
	})
	took := time.Since(began)
	m.checkReadable()
	return took
}

func checkKill(m *nspawnMachine) {
	m.t.Logf("kill -9: READY again after %v", m.awaitRestartAfter("kill -9").Round(10*time.Millisecond))
	m.awaitProperty(unit, "ActiveState", "active")
}

func checkWatchdog(m *nspawnMachine) {
	m.sh("mkdir -p /run/systemd/system/lunard.service.d && printf '[Service]\nWatchdogSec=6s\n' >/run/systemd/system/lunard.service.d/test.conf && systemctl daemon-reload && systemctl restart lunard")
	m.t.Logf("SIGSTOP, WatchdogSec=6: READY again after %v", m.awaitRestartAfter("kill -STOP").Round(10*time.Millisecond))
	if out := m.sh("journalctl --no-pager -u lunard _PID=1"); !strings.Contains(out, "Watchdog timeout") {
		m.t.Errorf("it was not the watchdog: %s", out)
	}
	m.sh("rm /run/systemd/system/lunard.service.d/test.conf; systemctl daemon-reload; systemctl restart lunard")
}

// checkBadConfiguration checks that an invalid configuration is reported and the start not retried.
func checkBadConfiguration(m *nspawnMachine) {
	m.sh("cp /etc/lunar/lunard.toml /tmp/ && echo 'colour = 1' >>/etc/lunar/lunard.toml")
	if out, err := m.try("systemctl restart lunard"); err == nil {
		m.t.Errorf("it was started: %s", out)
	}
	m.awaitProperty("lunard.service", "ActiveState", "failed")
	if code := m.property("lunard.service", "ExecMainStatus"); code != "78" {
		m.t.Errorf("exit status %s", code)
	}
	m.show("systemctl status --no-pager -n 3 lunard")
	m.sh("cp /tmp/lunard.toml /etc/lunar/ && systemctl restart lunard")
	m.checkReadable()
}

// checkUpgrade installs a second version while an initiator writes.
func checkUpgrade(m *nspawnMachine) {
	next := os.Getenv("LUNAR_DEB_NEXT")
	before := m.property("lunard.service", "MainPID")
	load := m.startLoad("127.0.0.1", 8)
	began := time.Now()
	m.sh("dpkg -i /deb/" + filepath.Base(next))
	m.t.Logf("the upgrade took %v, %s", time.Since(began).Round(10*time.Millisecond), load.stop())
	if m.property("lunard.service", "MainPID") == before {
		m.t.Error("the old lunard still runs")
	}
	m.checkReadable()
	m.awaitProperty(unit, "ActiveState", "active")
	m.show("dpkg-query -W lunar")
}

// checkPurge checks that purging removes the state and leaves the LUN untouched.
func checkPurge(m *nspawnMachine, dev string) {
	m.show("find /var/lib/lunar | head -20")
	m.sh("dpkg -r lunar")
	m.sh("test -e /var/lib/lunar && test -e /etc/lunar/lunard.toml && ! test -e /usr/sbin/lunard")
	m.sh("test ! -e /run/lunar-hook.sock && test ! -e /run/lunar-fence.sock")
	m.sh("cp --sparse=always " + dev + " /var/lib/lunar/copy-of-a-lun")
	m.show("dpkg -P lunar")
	m.show("find /etc/lunar /var/lib/lunar /ClusterStorage /etc/systemd/system -iname '*lun*'")
	m.sh("test -e /var/lib/lunar/copy-of-a-lun && ! test -e /etc/lunar && test $(find /var/lib/lunar | wc -l) = 2")
	m.sh("mkdir -p /mnt/lun && mount -o ro " + dev + " /mnt/lun && test -s /mnt/lun/vm.img && umount /mnt/lun")
}

// TestPins checks that the heartbeat BPF programs outlive a killed lunard, so that other nodes see
// a live machine.
func TestPins(t *testing.T) {
	_, deb := requireArtifacts(t)
	m := boot(t, "pins", "--private-network")
	// Mount the bpf file system, as on a real machine.
	m.sh("mount -o remount,rw /sys && mkdir -p /sys/fs/bpf && mount -t bpf bpf /sys/fs/bpf")
	m.sh("dpkg -i /deb/" + filepath.Base(deb) + " && lunarctl cluster init")
	m.sh("mkdir -p /run/systemd/system/lunard.service.d && printf '[Service]\\nRestart=no\\n' >/run/systemd/system/lunard.service.d/once.conf && systemctl daemon-reload")
	m.sh("kill -9 $(systemctl show -P MainPID lunard)")
	m.awaitProperty("lunard.service", "ActiveState", "failed")
	if out, err := m.try("ls /sys/fs/bpf/lunar/* | grep ."); err != nil {
		t.Errorf("%v: %s\n%s", err, out, m.sh("journalctl -o cat -u lunard | grep heartbeats"))
	}
}
