package members

import (
	"cmp"
	"crypto/tls"
	"net"
	"net/url"
	"strconv"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
)

// etcd is sized for a small machine. The quota is for the largest cluster, and takes no space until it is used.
const (
	quotaBytes      = store.Quota
	snapshotCount   = 2000 // entries between snapshots; bounds the log held in memory
	catchUpEntries  = 500
	keepRevisions   = "1000"
	maxRequestBytes = store.MaxRequestSize
	leaderTick      = 100  // ms
	electionTimeout = 1000 // ms
	fastElection    = 500  // ms
	maxLearners     = 4    // enough to go from one voter to five at once
	// backendInterval is the time between backend commits of entries that are already durable in
	// the log. etcd's default is 100 ms, with two syncs each.
	backendInterval = time.Second
)

// standaloneConfig configures a single member without listeners, whose only client is this process.
// The advertised address is a placeholder until the node is in a cluster.
func standaloneConfig(dir string, o Options, log *zap.Logger) *embed.Config {
	const placeholder = "http://localhost:2380"
	peer, _ := url.Parse(placeholder)
	cfg := embed.NewConfig()
	cfg.Name = o.Node
	cfg.Dir = dir
	cfg.ListenPeerUrls, cfg.ListenClientUrls, cfg.AdvertiseClientUrls = nil, nil, nil
	cfg.AdvertisePeerUrls = []url.URL{*peer}
	cfg.InitialCluster = o.Node + "=" + placeholder
	cfg.InitialClusterToken = "lunar"
	cfg.TickMs, cfg.ElectionMs = uint(leaderTick*o.slowdown()), uint(electionTimeout*o.slowdown())
	if o.Config.Profile == config.ProfileFast {
		cfg.ElectionMs = fastElection
	}
	cfg.ElectionMs = cmp.Or(o.electionTimeout, cfg.ElectionMs)
	cfg.SnapshotCount, cfg.SnapshotCatchUpEntries = snapshotCount, catchUpEntries
	cfg.QuotaBackendBytes = o.quota
	cfg.BackendBatchInterval = backendInterval
	cfg.MaxRequestBytes = maxRequestBytes
	cfg.AutoCompactionMode, cfg.AutoCompactionRetention = embed.CompactorModeRevision, keepRevisions
	cfg.EnableGRPCGateway = false
	cfg.LogLevel = "warn"
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(log)
	return cfg
}

// clusterConfig configures a member of a cluster, with mutual TLS on both ports. peers is etcd's
// initial cluster for a new member, and empty for one that has its files.
func clusterConfig(dir string, o Options, s *nodeIdentity, calls *etcd.CallFilter, peers string, log *zap.Logger) *embed.Config {
	cfg := standaloneConfig(dir, o, log)
	id := s.membership()
	peer, client := endpoint(id.Address, peerPort), endpoint(id.Address, clientPort)
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{peer}, []url.URL{peer}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = []url.URL{client}, []url.URL{client}
	cfg.InitialCluster = id.Node + "=" + peer.String()
	if peers != "" {
		cfg.InitialCluster, cfg.ClusterState = peers, embed.ClusterStateFlagExisting
	}
	files := transport.TLSInfo{
		CertFile: s.path(certFile), KeyFile: s.path(keyFile), TrustedCAFile: s.path(caFile), CRLFile: s.path(crlFile),
		ClientCertAuth: true, MinVersion: tls.VersionTLS13,
		SkipClientSANVerify: true, // a peer may call from any of its addresses
	}
	cfg.PeerTLSInfo, cfg.ClientTLSInfo = files, files
	cfg.GRPCAdditionalServerOptions = calls.ServerOptions()
	cfg.MaxLearners = maxLearners
	// planChange checks liveness itself; etcd's check reacts too late to replace a dead voter.
	cfg.StrictReconfigCheck = false
	return cfg
}

func endpoint(address string, port uint16) url.URL {
	return url.URL{Scheme: "https", Host: hostPort(address, port)}
}

func hostPort(address string, port uint16) string {
	return net.JoinHostPort(address, strconv.Itoa(int(port)))
}
