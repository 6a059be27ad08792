package daemon

import (
	"testing"
	"time"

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
