package csi

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"lunar/internal/bars"
)

// TestNodeUnderKubelet has what kubelet, its pods and outages do, and csi-sanity does not. Each part
// leaves the guest and Lunar empty.
func TestNodeUnderKubelet(t *testing.T) {
	if os.Getenv("LUNAR_CSI_OUTAGES") == "" {
		t.Skip("waits for minutes: make suite NAME=csi-outages")
	}
	m := newMachine(t)
	for _, part := range []struct {
		name string
		run  func()
	}{
		{"agent", m.testAgent}, {"second-pod", m.testSecondPod}, {"found-paths", m.testFindsPaths},
		{"shut-out", m.testShutOut}, {"queued", m.testKeepsQueuedWrites}, {"upgrade", m.testUpgrade},
		{"no-tools", m.testWithoutTools}, {"absent-lunar", m.testAbsentLunar}, {"repair", m.testRepair},
		{"drain", m.testDrain}, {"late-udev", m.testLateUdev}, {"no-multipathd", m.testWithoutMultipathd},
	} {
		passed := t.Run(part.name, func(t *testing.T) {
			m.t = t
			part.run()
			m.checkClean()
			m.checkEmpty()
		})
		if m.t = t; !passed {
			t.Fatal(m.sh("dmesg | tail -n 30; dmsetup status"))
		}
	}
}

// testAgent unstages beside a container that has a private copy of all mounts.
func (m *testMachine) testAgent() {
	v := m.use(m.volume("pinned", "ext4", 64*mib))
	m.sh(`unshare --mount sh -c 'echo $$ >agent; exec sleep infinity' >/dev/null 2>&1 &
		until [ -s agent ]; do sleep 0.2; done; grep pinned.staging /proc/$(<agent)/mounts`)
	m.discard(v)
	m.sh("kill $(<agent)")
}

// testSecondPod grows a block volume by the path of a pod that is gone.
func (m *testMachine) testSecondPod() {
	v := m.use(m.volume("gone", "", 16*mib))
	m.must(m.publish(v, "stays", false))
	m.must(m.unpublish(v, v.name))
	v.size *= 2
	m.must(v.expand())
	m.must(m.expand(v))
	m.sh("test $(blockdev --getsize64 stays) = %d", v.size)
	m.must(m.unpublish(v, "stays"))
	m.discard(v)
}

// testDrain stages volumes while it unstages others, after an iscsiadm was killed with its lock.
func (m *testMachine) testDrain() {
	const count = 8
	var leaving, coming []*testVolume
	for i := range count {
		leaving = append(leaving, m.prepare(m.volume(fmt.Sprint("leaving", i), "", mib)))
		coming = append(coming, m.prepare(m.volume(fmt.Sprint("coming", i), "", mib)))
	}
	atOnce := func(stage, unstage []*testVolume) {
		var calls errgroup.Group
		for _, v := range stage {
			calls.Go(func() error { return m.stage(v) })
		}
		for _, v := range unstage {
			calls.Go(func() error { return m.unstage(v) })
		}
		m.must(calls.Wait())
		m.sh("test $(ls /sys/class/iscsi_session | wc -l) = %d", 2*len(stage))
	}
	m.sh("cd /run/lock/iscsi; touch lock; ln lock lock.write")
	atOnce(leaving, nil)
	m.sh("grep 'lock of a killed iscsiadm' %s", m.lab.Path(guestName+"1-driver.log"))
	atOnce(coming, leaving)
	atOnce(nil, coming)
	for _, v := range append(leaving, coming...) {
		m.discard(v)
	}
}

// testLateUdev stages a volume while udev has yet to report the removal of earlier disks with the same names.
func (m *testMachine) testLateUdev() {
	const backlog = 2 * time.Minute // longer than the driver waits for an idle udev
	v := m.prepare(m.volume("late", "", mib))
	naa := v.published["naa"]
	m.must(m.stage(v))
	m.sh("udevadm settle; multipath -w 3%[1]s; multipath -f 3%[1]s; udevadm settle", naa) // removing a map needs udev
	m.sh("udevadm control --stop-exec-queue")
	defer m.sh("udevadm control --start-exec-queue")
	m.must(m.unstage(v))

	var staging errgroup.Group
	staging.Go(func() error { return m.stage(v) })
	time.Sleep(backlog)
	if maps := m.sh("dmsetup ls"); strings.Contains(maps, naa) {
		m.t.Errorf("a map was made ahead of udev's events: %s", maps)
	}
	m.sh("udevadm control --start-exec-queue")
	m.must(staging.Wait())
	m.must(m.publish(v, v.name, false))
	m.sh("while ((SECONDS < 10)); do dd if=/dev/zero of=late bs=4k count=8 oflag=direct status=none; sleep 0.1; done")
	m.awaitPaths(2)
	m.discard(v)
}

// testWithoutMultipathd expects the cause before kubelet gives the call up.
func (m *testMachine) testWithoutMultipathd() {
	const kubeletTimeout = 2 * time.Minute
	v := m.prepare(m.volume("unmapped", "", mib))
	m.sh("multipathd shutdown; while pgrep -x -r D,R,S multipathd; do sleep 0.2; done")
	began := time.Now()
	if err := m.stage(v); err == nil || !strings.Contains(err.Error(), "multipathd must run") {
		m.t.Errorf("staging without multipathd: %v", err)
	}
	bars.Promise(m.t, "the refusal", time.Since(began), kubeletTimeout)
	m.sh(`setsid -f setpriv --bounding-set=-sys_nice multipathd -d >/dev/null 2>&1
		until multipathd show daemon | grep -E 'idle|running'; do sleep 0.2; done`)
	m.must(m.stage(v))
	m.discard(v)
}

// testRepair follows the manual: what e2fsck -p gives up on is repaired as a block volume.
func (m *testMachine) testRepair() {
	v := m.use(m.volume("damaged", "ext4", 64*mib))
	m.sh("seq 1000 >damaged/data")
	asBlock := func(script string) {
		m.must(m.unpublish(v, v.name))
		m.must(m.unstage(v))
		v.setType("")
		m.use(v)
		m.sh("%s", script)
		m.must(m.unpublish(v, v.name))
		m.must(m.unstage(v))
		v.setType("ext4")
	}
	asBlock("printf 'unlink data\\nssv state 2\\n' | debugfs -w damaged")
	m.refused(m.stage(v), codes.FailedPrecondition, "repair it as a Block volume")
	asBlock("e2fsck -fy damaged || test $? = 1")
	m.use(v)
	m.sh("seq 1000 | cmp - damaged/lost+found/*")
	m.discard(v)
}

// testWithoutTools stages and unstages while the machine's env and rm cannot be run.
func (m *testMachine) testWithoutTools() {
	v := m.prepare(m.volume("bare", "", mib))
	m.sh("chmod -x /usr/bin/env /usr/bin/rm")
	staged, unstaged := m.stage(v), m.unstage(v)
	m.sh("chmod +x /usr/bin/env /usr/bin/rm")
	m.must(staged)
	m.must(unstaged)
	m.discard(v)
}

// testUpgrade lets the released driver stage volumes on this Lunar, and this driver go on with them.
func (m *testMachine) testUpgrade() {
	install := func(program string) {
		m.sh("cp %s /run/next; mv /run/next /run/lunar-csi", program)
		m.restartNode("")
		m.program = program
		m.restartDriver()
	}
	current := m.program
	install(filepath.Join(m.releaseDir(), "lunar-csi"))
	files, block := m.use(m.volume("files", "xfs", 300*mib)), m.use(m.volume("block", "", 16*mib))
	m.sh("seq 1000 >files/data")
	install(current)
	for _, v := range []*testVolume{files, block} {
		m.must(m.stage(v))
		m.grow(v)
	}
	m.sh("seq 1000 | cmp - files/data")
	m.discard(files)
	m.discard(block)
}
