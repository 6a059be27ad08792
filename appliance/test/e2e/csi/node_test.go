package csi

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/test/lab"
)

// TestNode shares one guest. Each part leaves the guest and Lunar empty.
func TestNode(t *testing.T) {
	m := newMachine(t)
	for _, part := range []struct {
		name string
		run  func()
	}{
		{"paths", m.testPaths}, {"block", m.testBlock}, {"guards", m.testGuards}, {"deaths", m.testDriverDeaths},
		{"fenced", m.testFenced}, {"sanity", m.testSanity}, {"single", m.testSinglePath}, {"power", m.testPowerCut},
	} {
		passed := t.Run(part.name, func(t *testing.T) {
			m.t = t
			part.run()
			m.checkClean()
			m.checkEmpty()
		})
		if m.t = t; !passed {
			t.Fatal(m.sh("dmesg | tail -n 30; tail -n 30 /run/*.log || true; dmsetup status"))
		}
	}
}

// testPaths stages XFS while a path is down, grows it under a writer, cuts each path in turn, and
// mounts a snapshot's clone beside it.
func (m *testMachine) testPaths() {
	v, front := m.prepare(m.volume("xfs", "xfs", 100<<30)), m.cluster.Front
	m.must(m.cluster.Nodes[0].Host.Cut(m.ctx, front))
	m.must(m.stage(v))
	m.must(m.publish(v, "xfs", false))
	m.awaitPaths(1)
	m.sh(`test -z "$(iscsiadm -m iface | grep lunar)"`) // other programs' discoveries would use it
	m.must(m.cluster.Nodes[0].Host.Restore(m.ctx, front))
	m.awaitPaths(2)
	m.sh(`(for ((i = 1; ; i++)); do
		echo $i >>xfs/log; sync xfs/log; echo $i >count; [ ! -e stop ] || break; sleep 2
	done; touch stopped) >/run/writer.log 2>&1 &`)
	m.grow(v)
	for _, n := range m.cluster.Nodes {
		m.must(n.Host.Cut(m.ctx, front))
		m.awaitPaths(1)
		m.sh("for _ in 1 2; do rm count; until [ -e count ]; do sleep 1; done; done")
		m.refused(m.expand(v), codes.Unavailable, "is down")
		m.must(n.Host.Restore(m.ctx, front))
		m.awaitPaths(2)
	}
	m.sh("touch stop; until [ -e stopped ]; do sleep 1; done")
	m.must(v.snapshot())
	clone := m.use(v.clone("clone"))
	m.checkCapacity(clone)
	m.t.Log(m.sh("seq $(<count) | cmp - clone/log; cat count"), "synchronous writes, all in the snapshot")
	m.must(m.publish(v, "reader", true))
	m.sh("touch xfs/new; test -e reader/new; ! touch reader/other")
	m.refused(m.publish(v, "reader", false), codes.AlreadyExists, "")
	m.refused(m.unstage(v), codes.FailedPrecondition, "still published")
	m.must(m.unpublish(v, "reader"))
	m.discard(v)
	m.discard(clone)
	m.must(v.deleteSnapshot())
}

// testBlock shares a device between the guest and QEMU's initiator, as a live migration does.
func (m *testMachine) testBlock() {
	v := m.volume("block", "", 16*mib)
	v.capability.AccessMode.Mode = manyNodes
	other := *m.use(v)
	m.must(other.attach("other"))
	m.grow(v)
	m.must(m.qemuIO(other.published, "write -P 9 0 1M"))
	const copyBlock = "dd if=block of=block bs=1M count=1 seek=31 iflag=direct oflag=direct"
	m.sh(copyBlock)
	m.must(m.qemuIO(other.published, "read -P 9 31M 1M"))
	m.must(other.detach("other"))
	m.refused(m.publish(v, "reader", true), codes.FailedPrecondition, "both")
	m.must(m.unpublish(v, "block"))
	m.must(m.publish(v, "block", true))
	m.sh("dd if=block of=/dev/null count=1; ! " + copyBlock)
	m.discard(v)
}

func (m *testMachine) testGuards() {
	v := m.prepare(m.volume("guarded", "ext4", 1<<40))
	m.refused(m.publish(v, v.name, false), codes.FailedPrecondition, "not staged")
	naa := v.published["naa"]
	v.published["naa"] = strings.Repeat("6", 32)
	m.refused(m.stage(v), codes.FailedPrecondition, "is naa."+naa)
	m.checkClean()
	v.published["naa"] = naa
	m.must(m.qemuIO(v.published, "write -P 5 700G 512"))
	m.refused(m.stage(v), codes.FailedPrecondition, "holds data")
	m.must(m.qemuIO(v.published, "read -P 0 0 1M"))
	m.must(m.qemuIO(v.published, "read -P 5 700G 512"))
	m.discard(v)
}

// testDriverDeaths kills the driver after each program that it runs.
func (m *testMachine) testDriverDeaths() {
	v := m.prepare(m.volume("deaths", "ext4", 64*mib))
	// Another node has died while it formatted the volume.
	mark := m.lab.Path("mark")
	m.ok(lab.Run(m.ctx, "sh", "-c", "echo 'lunar-csi: formatting this disk' >"+mark))
	m.must(m.qemuIO(v.published, "write -s "+mark+" 0 4M"))
	m.sh("for tool in iscsiadm multipath multipathd mkfs.ext4 e2fsck mount resize2fs; do ln -s /run/kill-after /run/deadly/$tool; done")
	repeat := func(call func(*testVolume) error) {
		m.t.Helper()
		err := call(v)
		for tries := 0; tries < 30 && (status.Code(err) == codes.Unavailable || status.Code(err) == codes.Aborted); tries++ {
			m.sh("sleep 1")
			err = call(v)
		}
		m.must(err)
	}
	repeat(m.stage)
	m.must(m.publish(v, v.name, false))
	m.awaitPaths(2)
	v.size *= 2
	m.must(v.expand())
	repeat(m.expand)
	m.checkCapacity(v)
	m.must(m.unpublish(v, v.name))
	repeat(m.unstage)
	m.t.Log(m.sh("rm /run/deadly/*; grep -c . /run/deaths"), "deaths")
	v.setType("xfs")
	m.refused(m.stage(v), codes.FailedPrecondition, "holds ext4")
	m.discard(v)
}

// testFenced takes a volume from a node that still writes, and later gives it back.
func (m *testMachine) testFenced() {
	v := m.use(m.volume("fenced", "", 16*mib))
	m.must(v.detach(guestName))
	m.sh("(dd if=/dev/zero of=fenced bs=4k count=1 oflag=direct || touch failed) >/dev/null 2>&1 &")
	m.must(v.attach("other"))
	m.must(m.qemuIO(v.published, "write -P 3 0 4k"))
	m.must(v.detach("other"))
	m.must(v.attach(guestName))
	m.refused(m.stage(v), codes.FailedPrecondition, "still published")
	m.sh("until [ -e failed ]; do sleep 1; done")
	m.must(m.unpublish(v, v.name))
	m.use(v)
	m.must(m.qemuIO(v.published, "read -P 3 0 4k"))
	m.discard(v)
}

func (m *testMachine) restartNode(flags string) {
	m.sh("echo %s >/run/flags; pid=$(</run/driver.pid); kill $pid; while [ -e /proc/$pid ]; do sleep 1; done; sleep 2", flags)
}

func (m *testMachine) testSinglePath() {
	m.restartNode("--multipath=false")
	v := m.use(m.volume("single", "ext4", 64*mib))
	m.sh("grep '^/dev/sd.*/single ' /proc/mounts; test $(ls /sys/class/iscsi_session | wc -l) = 1")
	m.restartNode("") // a staged volume keeps its setting
	m.grow(v)
	m.discard(v)
}

// testPowerCut moves a mounted volume from a machine that has died to a new one.
func (m *testMachine) testPowerCut() {
	v := m.use(m.volume("power", "ext4", 64*mib))
	m.sh("seq 100000 >power/data; sync power/data power; seq 100000 >power/unsynced")
	m.host.PowerOff()
	m.must(v.detach(guestName))
	m.boot()
	m.use(v)
	m.sh("seq 100000 | cmp - power/data")
	m.discard(v)
}
