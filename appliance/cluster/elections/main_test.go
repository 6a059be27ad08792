package elections

import (
	"log/slog"
	"os"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

var must, wantErr = etcdtest.Must, etcdtest.WantErr

var discardLog = slog.New(slog.DiscardHandler)

func TestMain(m *testing.M) { os.Exit(etcdtest.Run(m)) }

// noRollback is the IncarnationLog of a database that is never rolled back.
type noRollback struct{}

func (noRollback) CheckIncarnation(uint64) error  { return nil }
func (noRollback) RecordIncarnation(uint64) error { return nil }

func clientOf(node string, c *clientv3.Client) *Client {
	return NewClient(&store.KV{Node: node, Etcd: c}, noRollback{})
}

// startDatabase runs an etcd until the test ends, and returns the client of node n1.
func startDatabase(t *testing.T) *Client {
	t.Helper()
	return NewClient(etcdtest.Start(t), noRollback{})
}

// asNode returns another node's client for the same database.
func asNode(db *Client, node string) *Client { return clientOf(node, db.kv.Etcd) }
