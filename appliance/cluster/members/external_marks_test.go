package members

import (
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.uber.org/zap"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// externalEtcd is an external etcd that can be rolled back.
type externalEtcd struct {
	t       *testing.T
	address string
	at      string
	stop    func()
}

func newExternalEtcd(t *testing.T) *externalEtcd {
	t.Helper()
	o := &externalEtcd{t: t, address: etcdtest.NewAddress()}
	o.at, o.stop = startExternalIn(t, t.TempDir(), o.address, transport.TLSInfo{})
	t.Cleanup(func() { o.stop() })
	return o
}

// save writes a snapshot and returns its path.
func (o *externalEtcd) save(db *Manager) (path string) {
	o.t.Helper()
	path = filepath.Join(o.t.TempDir(), "backup")
	stream, err := db.KV.Etcd.Snapshot(o.t.Context())
	must(o.t, err)
	file, err := os.Create(path)
	must(o.t, err)
	_, err = io.Copy(file, stream)
	must(o.t, errors.Join(err, stream.Close(), file.Close()))
	return path
}

// rollBack restarts the etcd from a snapshot.
func (o *externalEtcd) rollBack(path string, bump uint64) {
	o.t.Helper()
	o.stop()
	dir := filepath.Join(o.t.TempDir(), "restored")
	peer := "http://" + hostPort(o.address, peerPort)
	must(o.t, snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: path, Name: "outside", OutputDataDir: dir, PeerURLs: []string{peer}, InitialCluster: "outside=" + peer,
		InitialClusterToken: "etcd-cluster", RevisionBump: bump, MarkCompacted: bump > 0,
	}))
	_, o.stop = startExternalIn(o.t, dir, o.address, transport.TLSInfo{})
}

func (o *externalEtcd) node(name string) Options {
	options := nodeOptions(o.t, name)
	options.Config.Endpoints = []string{o.at}
	return options
}

// The last revision seen before a rollback counts at the next start, even without a periodic flush.
func TestRefusalIsKept(t *testing.T) {
	db := &Engine{options: Options{Dir: t.TempDir()}, log: slog.New(slog.DiscardHandler)}
	l := &highWaterMarks{path: filepath.Join(db.options.Dir, "external.json"), database: func() string { return "a" }, log: db.log}
	must(t, l.checkResponse(&etcdserverpb.ResponseHeader{Revision: 7}, 0))
	if err := l.checkResponse(&etcdserverpb.ResponseHeader{Revision: 5}, l.minRevision()); !errors.Is(err, store.ErrRolledBack) {
		t.Error(err)
	}
	if l, err := db.loadMarks(); err != nil || l.mark.Revision != 7 {
		t.Errorf("kept: %+v: %v", l, err)
	}
}

// Starting and running nodes refuse an external etcd that was rolled back, even with raised
// revisions. After AcceptExternal no epoch or incarnation is reused.
func TestExternalWentBack(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	o := newExternalEtcd(t)
	first, second := o.node("a"), o.node("b")
	a, b := openNode(t, first), openNode(t, second)
	must(t, a.Init(ctx))
	must(t, b.Join(ctx, "", newTokenOf(t, a)))
	v, err := a.catalog.AddMirroredVolume(ctx, records.Volume{Name: "Volume1", WWID: "w", Device: "/dev/x"},
		records.Mirror{Current: []string{"a", "b"}})
	must(t, err)
	session := startSession(t, a)
	session.Close()
	backup := o.save(a)
	session = startSession(t, a)
	had := session.Incarnation()
	session.Close()
	must(t, a.catalog.Append(ctx, records.Event{Text: "after the backup"}))
	must(t, b.catalog.Append(ctx, records.Event{Text: "after the backup"}))
	must(t, a.Close())

	o.rollBack(backup, 0)
	refusedBack := func(err error) {
		t.Helper()
		if !errors.Is(err, store.ErrRolledBack) || !strings.Contains(err.Error(), "--accept-database") {
			t.Error(err)
		}
	}
	for until := time.Now().Add(etcdtest.WaitLimit); ; time.Sleep(50 * time.Millisecond) { // b runs
		if err = b.Engine.Ping(ctx); errors.Is(err, store.ErrRolledBack) || time.Now().After(until) {
			break
		}
	}
	refusedBack(err)
	refusedBack(b.catalog.Append(ctx, records.Event{Text: "x"}))
	must(t, b.Close())
	_, err = Open(ctx, second)
	refusedBack(err)
	_, err = Open(ctx, first)
	refusedBack(err)

	o.rollBack(backup, 1<<30) // the revisions look new: the count of sessions does not
	a = openNode(t, first)
	_, err = electionsOf(a).StartSession(ctx, elections.SessionOptions{Log: first.Log})
	refusedBack(err)
	must(t, a.Close())

	must(t, AcceptExternal(ctx, first))
	a, b = openNode(t, first), openNode(t, second)
	must(t, b.Engine.Ping(ctx))
	session = startSession(t, a)
	if now := session.Incarnation(); now <= had {
		t.Errorf("incarnation %d after %d", now, had)
	}
	is, err := a.catalog.Volume(ctx, v.ID)
	if err != nil || is.Epoch < v.Epoch+epochBump {
		t.Errorf("volume %+v: %v", is, err)
	}
	if m, err := a.catalog.Mirror(ctx, v.ID); err != nil || len(m.Current) > 0 {
		t.Errorf("the restored database claims to know the current copies: %+v, %v", m, err)
	}
	if err := AcceptExternal(ctx, o.node("c")); !errors.Is(err, store.ErrInUse) ||
		!strings.Contains(err.Error(), "node a is running") {
		t.Error(err)
	}
	session.Close()
}
