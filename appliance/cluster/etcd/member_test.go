package etcd

import (
	"errors"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/server/v3/config"
	"go.uber.org/zap"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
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

// The database is intact, so no failure of its start may advise giving it up.
func TestFailedStartIsNoDamage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	urls, members := etcdtest.FreePeers(t, 1)
	server, err := etcdtest.StartMember(dir, "n1", urls[0], members)
	must(t, err)
	<-server.Server.ReadyNotify()
	server.Close()
	fatal := func(cause error) (err error) {
		defer func() { err, _ = recover().(error) }()
		NewLogger(slog.New(slog.DiscardHandler), NewFatalHook()).Fatal("failed to read WAL", zap.Error(cause))
		return nil
	}
	for cause, words := range map[error]string{
		syscall.ENOSPC: "free some space", syscall.EIO: "keep that directory", syscall.EADDRINUSE: "keep that directory",
		errors.New("something new"): "keep that directory",
	} {
		err := describeFailure(dir, fatal(cause))
		if !errors.Is(err, cause) || errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), words) {
			t.Errorf("%v: %v", cause, err)
		}
	}
}
