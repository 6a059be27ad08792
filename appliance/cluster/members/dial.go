package members

import (
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"os"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"lunar/appliance/cluster/store"
)

// Timeouts of a connection to a remote etcd. gRPC allows no keepalive interval below 10 s.
const (
	dialTimeout   = 5 * time.Second
	keepAliveTime = 10 * time.Second
	keepAliveWait = 2 * time.Second
)

// reconnectParams shortens gRPC's reconnect backoff, which by default grows to two minutes and
// could keep a node waiting that long after its network is back.
var reconnectParams = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: 500 * time.Millisecond},
	MinConnectTimeout: 1500 * time.Millisecond,
}

func (o *Options) remoteConfig(endpoints []string, security *tls.Config, log *zap.Logger) clientv3.Config {
	reconnect := reconnectParams
	reconnect.MinConnectTimeout = o.scaled(reconnect.MinConnectTimeout)
	return clientv3.Config{
		Endpoints:            endpoints,
		TLS:                  security,
		DialTimeout:          dialTimeout,
		DialKeepAliveTime:    keepAliveTime,
		DialKeepAliveTimeout: o.scaled(keepAliveWait),
		DialOptions:          []grpc.DialOption{grpc.WithConnectParams(reconnect)},
		Logger:               log,
	}
}

// dialExternal connects to the etcd of cluster.endpoints.
func dialExternal(o *Options, log *zap.Logger) (*clientv3.Client, error) {
	c := &o.Config
	for _, path := range []string{c.CAFile, c.CertFile, c.KeyFile} {
		// etcd reports a missing file itself, but accepts a CA file without a certificate.
		text, err := os.ReadFile(path)
		if block, _ := pem.Decode(text); err == nil && block == nil {
			return nil, fmt.Errorf("%s holds no PEM block: save it as PEM, in UTF-8 without a byte order mark", path)
		}
	}
	var security *tls.Config
	info := transport.TLSInfo{TrustedCAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile}
	if !info.Empty() || info.TrustedCAFile != "" {
		var err error
		if security, err = info.ClientConfig(); err != nil {
			return nil, fmt.Errorf("cluster.ca_file, cert_file or key_file: %w", err)
		}
	}
	cfg := o.remoteConfig(c.Endpoints, security, log)
	cfg.RejectOldCluster = true
	client, err := clientv3.New(cfg)
	if err != nil {
		return nil, fmt.Errorf("%w: %w; check cluster.endpoints", store.ErrUnavailable, err)
	}
	return client, nil
}

// dialVoters connects to the voters' client ports, without waiting for them.
func (eng *Engine) dialVoters(s *nodeIdentity, log *zap.Logger) (*clientv3.Client, error) {
	client, err := clientv3.New(eng.options.remoteConfig(s.membership().Peers, eng.keyring.clientTLS(s, ""), log))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrUnavailable, err)
	}
	// Without this the first call builds the resolver, and races with SetEndpoints.
	client.ActiveConnection().Connect()
	return client, nil
}
