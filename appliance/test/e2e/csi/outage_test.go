package csi

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// eachMode runs a test with and without multipath.
func (m *testMachine) eachMode(test func(paths int)) {
	test(2)
	m.checkClean()
	m.restartNode("--multipath=false")
	test(1)
	m.restartNode("")
}

func (m *testMachine) awaitSessions(loggedIn int) {
	m.t.Helper()
	m.sh(`until [ "$(cat /sys/class/iscsi_session/*/state | grep -c LOGGED_IN)" = %d ]; do sleep 0.5; done`, loggedIn)
}

// testKeepsQueuedWrites ends a pod with unwritten data while all Lunar nodes accept connections
// and answer nothing, as they do during a slow restart.
func (m *testMachine) testKeepsQueuedWrites() {
	m.eachMode(func(paths int) {
		v := m.use(m.volume("kept", "ext4", 64*mib))
		if paths == 1 {
			m.sh("grep -x -e -1 -e off /sys/class/iscsi_session/*/recovery_tmo")
		}
		m.sh("seq 1000 >kept/data; sync")
		var sockets []*lab.Process // as systemd holds them
		for _, n := range m.cluster.Nodes {
			n.Kill()
			p, err := m.lab.Start("ip", "netns", "exec", n.Host.Namespace,
				"socat", "-u", fmt.Sprintf("TCP-LISTEN:%d,fork,reuseaddr,retry=60", n.Ports[0]), "/dev/null")
			m.must(err)
			sockets = append(sockets, p)
		}
		m.awaitSessions(0)
		m.sh("seq 1001 2000 >>kept/data &")
		m.refused(m.unstage(v), codes.Unavailable, "does not answer")
		for _, p := range sockets {
			p.Kill()
		}
		m.refused(m.unstage(v), codes.Unavailable, "its I/O waits")
		var restarts errgroup.Group
		for _, n := range m.cluster.Nodes {
			restarts.Go(func() error { return n.Start(m.ctx) })
		}
		m.must(restarts.Wait())
		m.awaitSessions(paths)
		m.sh("until seq 2000 | cmp - kept/data; do sleep 1; done")
		m.must(lab.Poll(waitLimit, func() error { return m.unpublish(v, v.name) }))
		m.must(m.unstage(v))
		m.must(m.stage(v))
		m.sh("seq 2000 | cmp - kept.staging/data")
		m.must(lab.Poll(waitLimit, v.create))
		m.discard(v)
	})
}

// testShutOut ends the wait of its pods without any call, whether or not another node has their volumes.
func (m *testMachine) testShutOut() {
	m.eachMode(func(_ int) {
		moved, unused := m.use(m.volume("moved", "", 16*mib)), m.use(m.volume("unused", "xfs", 300*mib))
		m.must(m.host.Cut(m.ctx, m.cluster.Front))
		m.sh(`(dd if=/dev/zero of=moved bs=4k count=1 oflag=direct || touch moved.failed) >/dev/null 2>&1 &
			(dd if=/dev/zero of=unused/data bs=4k count=1 conv=fsync || touch unused.failed) >/dev/null 2>&1 &`)
		m.must(errors.Join(moved.detach(guestName), unused.detach(guestName), moved.attach("other")))
		m.must(m.qemuIO(moved.published, "write -P 3 0 4k"))
		m.must(m.host.Restore(m.ctx, m.cluster.Front))
		m.sh("until [ -e moved.failed -a -e unused.failed ]; do sleep 1; done; rm *.failed")
		m.must(m.qemuIO(moved.published, "read -P 3 0 4k"))
		m.must(moved.detach("other"))
		for _, n := range m.cluster.Nodes { // what was given up needs no second proof
			m.must(m.host.CutPortal(m.ctx, n.Portal()))
			defer func() { m.must(m.host.RestorePortal(m.ctx, n.Portal())) }()
		}
		m.discard(moved)
		m.discard(unused)
	})
}

// testFindsPaths gets a path to a Lunar node that was down at the attach, and again after a logout.
// It does so with CHAP, whose secrets no program gets as an argument.
func (m *testMachine) testFindsPaths() {
	m.sh(`printf '#!/bin/sh\necho "$*" >>/run/arguments; PATH=${PATH#*:} exec iscsiadm "$@"\n' >/run/deadly/iscsiadm
		chmod +x /run/deadly/iscsiadm`)
	flag, absent := m.useKeys(firstKey), m.cluster.Nodes[1]
	m.must(absent.Stop())
	v := m.prepare(m.volume("paths", "ext4", 64*mib))
	if strings.Contains(v.published["portals"], absent.Portal()) {
		m.t.Fatalf("the publication has a portal that is down: %v", v.published)
	}
	m.refused(m.stage(v), codes.Unavailable, "lacks the CHAP key")
	m.restartNode(flag)
	m.useKeys(secondKey, firstKey)
	m.use(v)
	m.awaitPaths(1)
	m.must(absent.Start(m.ctx))
	m.awaitPaths(2)
	m.sh("iscsiadm -m node -p %s --logout", absent.Portal())
	m.awaitSessions(2)
	m.awaitPaths(2)
	m.must(m.host.CutPortal(m.ctx, m.cluster.Nodes[0].Portal()))
	m.must(m.api.RevokeAPIToken(m.ctx, "csi"))
	m.sh("seq 1000 >paths/data; sync paths/data")
	m.replaceToken(api.TokenOperator)
	m.must(m.host.RestorePortal(m.ctx, m.cluster.Nodes[0].Portal()))
	m.awaitPaths(2)
	m.sh("test $(grep -l %s /sys/class/iscsi_session/*/password_in | wc -l) = 2", v.secretOf("target", firstKey))
	v.checkNoSecret(firstKey, m.sh("cat /run/arguments /var/tmp/records/* %s", m.lab.Path(guestName+"1-driver.log")))
	m.discard(v)
	m.sh("rm /run/deadly/iscsiadm")
	m.flags = nil
	m.restartDriver()
}

// testAbsentLunar keeps a volume closed until a Lunar node that hangs has lost its lease.
// When that node returns, the write that the former host has queued for it does not arrive.
func (m *testMachine) testAbsentLunar() {
	v, first, absent := m.use(m.volume("former", "", 16*mib)), m.cluster.Nodes[0], m.cluster.Nodes[1]
	m.awaitPaths(2)
	m.must(absent.Isolate(m.ctx))
	m.must(lab.Poll(waitLimit, func() error { return v.detach(guestName) }))
	m.sh("(dd if=/dev/zero of=former bs=4k count=1 oflag=direct || touch failed) >/dev/null 2>&1 &")
	m.must(v.attach("other"))
	v.published["portals"] = first.Portal()
	m.must(m.qemuIO(v.published, "write -P 3 0 4k"))
	m.must(absent.Reconnect(m.ctx))
	m.sh("until [ -e failed ]; do sleep 1; done")
	m.must(m.qemuIO(v.published, "read -P 3 0 4k"))
	m.must(v.detach("other"))
	m.discard(v)
}
