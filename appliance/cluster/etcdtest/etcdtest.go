// Package etcdtest provides real etcd servers and common helpers for the tests of the cluster
// packages.
package etcdtest

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"lunar/appliance/cluster/store"
)

// WaitLimit bounds a wait that takes a second or two on an idle machine.
const WaitLimit = time.Minute

// StartMember runs one etcd member in the fast profile, which allows a TTL of 1 s. It serves
// clients over the network if URLs are given.
func StartMember(dir, name, peer, members string, clients ...string) (*embed.Etcd, error) {
	at, err := url.Parse(peer)
	if err != nil {
		return nil, err
	}
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir = name, filepath.Join(dir, "etcd")
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = nil, nil
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{*at}, []url.URL{*at}
	for _, client := range clients {
		at, err := url.Parse(client)
		if err != nil {
			return nil, err
		}
		cfg.ListenClientUrls, cfg.AdvertiseClientUrls = append(cfg.ListenClientUrls, *at), append(cfg.AdvertiseClientUrls, *at)
	}
	cfg.InitialCluster = members
	cfg.TickMs, cfg.ElectionMs = 100, 500
	cfg.UnsafeNoFsync = len(clients) == 0 // only members with a client port are killed and restarted
	cfg.MaxRequestBytes = store.MaxRequestSize
	cfg.LogLevel = "panic"
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	return embed.StartEtcd(cfg)
}

// FreePeers returns n unused loopback URLs, and an InitialCluster that names them n1, n2 and so on.
func FreePeers(t *testing.T, n int) (urls []string, members string) {
	t.Helper()
	var all []string
	for i := range n {
		l, err := net.Listen("tcp", NewAddress()+":0")
		Must(t, err)
		urls = append(urls, "http://"+l.Addr().String())
		all = append(all, fmt.Sprintf("n%d=%s", i+1, urls[i]))
		Must(t, l.Close())
	}
	return urls, strings.Join(all, ",")
}

var lastAddress atomic.Uint32

// NewAddress returns a loopback address that no other running test uses, in any process.
func NewAddress() string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", 64+pid>>8&0x7f, pid&0xff, 1+lastAddress.Add(1)%250)
}

// By default each member would preallocate 64 MB per log segment.
func init() { wal.SegmentSizeBytes = 8 << 20 }

// Start runs a single member until the test ends, and returns node n1's access to it.
func Start(t *testing.T) *store.KV {
	t.Helper()
	kv, _ := StartWithSize(t)
	return kv
}

// StartWithSize is Start, and also returns a function that measures the bytes in use in the database.
func StartWithSize(t *testing.T) (kv *store.KV, used func() int64) {
	t.Helper()
	urls, initial := FreePeers(t, 1)
	server, err := StartMember(t.TempDir(), "n1", urls[0], initial)
	Must(t, err)
	<-server.Server.ReadyNotify()
	client := v3client.New(server.Server)
	t.Cleanup(func() {
		_ = client.Close()
		server.Close()
	})
	return &store.KV{Node: "n1", Etcd: client}, func() int64 {
		server.Server.Backend().ForceCommit()
		return server.Server.Backend().SizeInUse()
	}
}

// Run runs a package's tests and returns the exit status. A goroutine that remains is a failure.
func Run(m *testing.M) int {
	// The tests wait more than they compute. A flag on the command line overrides this.
	if err := flag.Set("test.parallel", "6"); err != nil {
		panic(err)
	}
	if code := m.Run(); code != 0 {
		return code
	}
	// etcd's peer connections end only with their read timeout.
	for end := time.Now().Add(WaitLimit); ; {
		err := goleak.Find()
		if err == nil {
			return 0
		}
		if time.Now().After(end) {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
}

// Must ends the test if err is not nil.
func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// WantErr ends the test unless err matches want.
func WantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("error %v, want %v", err, want)
	}
}

// ExpireKey revokes the lease of a key, if that exists.
func ExpireKey(t testing.TB, client *clientv3.Client, key string) {
	t.Helper()
	found, err := client.Get(t.Context(), key)
	if err == nil && len(found.Kvs) > 0 {
		_, err = client.Revoke(t.Context(), clientv3.LeaseID(found.Kvs[0].Lease))
	}
	if err != nil {
		t.Fatal(err)
	}
}
