package daemon

import (
	"testing"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

// A member that was admitted but never started has no commands.
func TestResetBesideAMemberThatNeverStarted(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	c.exportImage(t)
	ctx, b := t.Context(), c.all[0]
	database, peers := b.daemon.db.KV.Etcd, b.daemon.parts.peers
	member := `{"name":"n2","number":2,"role":"node","address":"` + b.config.Cluster.Address + `"}`
	_, err := database.Put(ctx, store.MemberKeys+"n2", member)
	must(t, err)
	eventually.True(t, "the member is known", func() bool { return len(peers.All()) == 1 })
	s, err := load.Login(ctx, b.portal(), iqn, initiatorName, 1, time.Minute)
	must(t, err)
	defer s.Close()
	if result, err := s.Manage(pdu.LUNReset); err != nil || result != pdu.TaskComplete {
		t.Errorf("LOGICAL UNIT RESET: result %d, %v", result, err)
	}
}
