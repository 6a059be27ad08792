package etcd

import (
	"net"
	"runtime"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/config"

	"lunar/appliance/cluster/etcdtest"
)

// A member frees its ports even if etcd ends the goroutine that stops it. Otherwise the node could
// neither create nor join a cluster.
func TestStoppedMemberFreesItsPorts(t *testing.T) {
	t.Parallel()
	urls, members := etcdtest.FreePeers(t, 1)
	clients, _ := etcdtest.FreePeers(t, 1)
	server, err := etcdtest.StartMember(t.TempDir(), "n1", urls[0], members, clients[0])
	must(t, err)
	<-server.Server.ReadyNotify()
	defer server.Close()
	must(t, stopServerWith(server, runtime.Goexit))
	for _, u := range []string{urls[0], clients[0]} {
		l, err := net.Listen("tcp", strings.TrimPrefix(u, "http://"))
		must(t, err)
		must(t, l.Close())
	}
}

func TestStopOutlastsALeadershipTransfer(t *testing.T) {
	for _, electionMs := range []uint{500, 1000, 5000} {
		server := config.ServerConfig{TickMs: electionMs / 10, ElectionTicks: 10}
		if stop, transfer := stopTimeout(electionMs), server.ReqTimeout(); stop <= transfer {
			t.Errorf("election timeout %d ms: Stop waits %v, but a transfer may take %v", electionMs, stop, transfer)
		}
	}
}
