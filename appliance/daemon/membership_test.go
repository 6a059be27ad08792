package daemon

import (
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/internal/eventually"
)

// A new session extends the guard's deadline only after the mounts of the previous one are gone.
// Until then the old deadline applies and I/O waits.
func TestNextSessionWaits(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	b := newTestNode(t).inCluster()
	b.config.Cluster.Lease = config.Duration(12 * time.Second)
	c := b.start()
	_, err := c.InitCluster(t.Context())
	must(t, err)
	b.exportImage(b.disk())
	n := b.daemon.parts
	m := n.membership.Current()
	v := n.volumes.All()[0]
	was := v.MountedBy.Load()
	if was != m.Session.Incarnation() {
		t.Fatalf("the volume is mounted by incarnation %d, the session is %d", was, m.Session.Incarnation())
	}
	before := n.membership.Guard().Deadline()
	eventually.True(t, "a renewal moves the deadline", func() bool { return n.membership.Guard().Deadline() > before })
	// The open descriptor keeps the volume mounted.
	hangs, err := b.daemon.parts.failover.Participant(v).Coordinator(0).MountFD()
	must(t, err)
	m.Session.Renew("for the test")
	eventually.True(t, "the next session", func() bool { return m.Session.Incarnation() == was+1 })
	stands, from := n.membership.Guard().Deadline(), m.Session.Deadline()
	eventually.True(t, "the next session is renewed", func() bool { return m.Session.Deadline() > from })
	if now := n.membership.Guard().Deadline(); now != stands || now >= time.Duration(from) {
		t.Errorf("the guard's deadline went from %v to %v, the next session's is %v", stands, now, time.Duration(from))
	}
	if !m.Draining() || v.MountedBy.Load() != was {
		t.Errorf("the volume counts as mounted by %d", v.MountedBy.Load())
	}
	must(t, hangs.Close())
	eventually.True(t, "the volume is mounted again", func() bool { return v.MountedBy.Load() == was+1 })
	if now := n.membership.Guard().Deadline(); m.Draining() || now < time.Duration(from) {
		t.Errorf("the guard's deadline is %v, the next session's was %v before", now, time.Duration(from))
	}
}

// A node that ends its own session unmounts first. Otherwise the next coordinator has the guard kill this process.
func TestEndingOwnSessionSparesTheDaemon(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	defer c.stop()
	client := c.all[0].client
	_, err := client.AddVolume(t.Context(), api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	n := c.all[1].daemon.parts
	m := n.membership.Current()
	eventually.True(t, "n2 reaches the volume", func() bool {
		all := n.volumes.All()
		return len(all) == 1 && m.View().Nodes["n2"].Paths[all[0].ID]
	})
	_, err = client.MoveVolume(t.Context(), "Volume1", "n2")
	must(t, err)
	delaysUnmount, err := n.failover.Participant(n.volumes.All()[0]).Coordinator(0).MountFD()
	must(t, err)

	was := m.Session.Incarnation()
	m.Session.Renew("for the test")
	eventually.True(t, "the session is lost", m.Draining)
	time.Sleep(time.Second) // the slow unmount
	must(t, delaysUnmount.Close())

	eventually.True(t, "n2 has returned", func() bool { return m.Session.Incarnation() == was+1 && !m.Draining() })
	eventually.True(t, "the volume is mounted again", func() bool {
		return slices.ContainsFunc(c.all, func(b *testNode) bool {
			return b.daemon.parts.failover.Participant(b.daemon.parts.volumes.All()[0]).Coordinator(0) != nil
		})
	})
	_, err = c.all[1].client.CreateImage(t.Context(), api.CreateImage{Image: "Volume1/disk.img", Size: 1 << 20})
	must(t, err)
}
