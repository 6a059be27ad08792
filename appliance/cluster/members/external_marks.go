package members

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// rollbackAdvice is appended to every ErrRolledBack.
const rollbackAdvice = "stop lunard on all nodes; restore the latest state of the database, or accept its current " +
	"state with `lunard --accept-database` on one node; then start lunard again"

// highWaterMarks detects a rollback of an external etcd by keeping the highest revision and
// incarnation seen in the state directory. An embedded database needs none: only Restore replaces
// it, and that raises its counters.
type highWaterMarks struct {
	path     string
	database func() string // names the database
	log      *slog.Logger

	writing sync.Mutex // guards the file and stored; taken before mu
	stored  markRecord

	mu     sync.Mutex // guards what follows
	mark   markRecord
	broken error // set once a rollback is detected
}

type markRecord struct {
	Database    string `json:"of"`
	Etcd        uint64 `json:"etcd"` // etcd's cluster ID
	Revision    int64  `json:"revision"`
	Incarnation uint64 `json:"incarnation"` // of this node's last session
	Accepted    int64  `json:"accepted"`
}

// marksFlushInterval bounds the revisions that a power loss can erase from the marks. Incarnations
// are flushed at once.
const marksFlushInterval = 10 * time.Second

func (eng *Engine) loadMarks() (*highWaterMarks, error) {
	l := &highWaterMarks{path: filepath.Join(eng.options.Dir, "external.json"), log: eng.log, database: func() string {
		if id := eng.keyring.InCluster(); id != "" {
			return id
		}
		return "alone at " + strings.Join(eng.options.Config.Endpoints, " ")
	}}
	text, err := os.ReadFile(l.path)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &l.mark); err != nil {
		return nil, fmt.Errorf("%s, which records the last state of cluster.endpoints seen by this node: %w: %w",
			l.path, store.ErrDamaged, err)
	}
	return l, nil
}

// connectExternal connects to the etcd of cluster.endpoints, and fails if it was rolled back.
func (eng *Engine) connectExternal(ctx context.Context, hook *etcd.FatalHook) (*clientv3.Client, error) {
	l, err := eng.loadMarks()
	if err != nil {
		return nil, err
	}
	remote, err := dialExternal(&eng.options, etcd.NewLogger(eng.log, hook))
	if err != nil {
		return nil, err
	}
	starting, cancel := context.WithTimeout(ctx, etcd.StartTimeout)
	defer cancel()
	err = eng.kv.Retry(starting, func(ctx context.Context) error {
		resp, err := remote.Get(ctx, store.AcceptedKey)
		if err != nil {
			return store.Unavailable(err)
		}
		return l.checkAtStart(resp)
	})
	if err != nil {
		return nil, errors.Join(err, remote.Close())
	}
	l.flush()
	remote.KV = checkedKV{remote.KV, l}
	eng.marks.Store(l)
	return remote, nil
}

// checkAtStart compares the database with the stored marks. resp is a read of store.AcceptedKey.
func (l *highWaterMarks) checkAtStart(resp *clientv3.GetResponse) error {
	accepted := int64(0)
	if len(resp.Kvs) > 0 {
		r, err := store.Decode[int64](resp.Kvs[0])
		if err != nil {
			return err
		}
		accepted = r.Value
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.mark.Database != l.database() || accepted > l.mark.Accepted:
		l.mark = markRecord{Database: l.database(), Accepted: accepted}
	case resp.Header.Revision < l.mark.Revision:
		return l.refuse("it is at revision %d, and this node has seen %d", resp.Header.Revision, l.mark.Revision)
	}
	l.mark.Etcd, l.mark.Revision = resp.Header.ClusterId, resp.Header.Revision
	return nil
}

// refuse records a rollback. The caller holds l.mu, and flushes afterwards so that the next start
// refuses too.
func (l *highWaterMarks) refuse(format string, args ...any) error {
	l.broken = fmt.Errorf("%w: %s: %s", store.ErrRolledBack, fmt.Sprintf(format, args...), rollbackAdvice)
	l.log.Error("the cluster database was rolled back or replaced; rejecting all its responses", "reason", l.broken)
	return l.broken
}

// minRevision returns the lowest revision that a response to a request sent now may have.
func (l *highWaterMarks) minRevision() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mark.Revision
}

// checkResponse verifies and records a response's header. Once it has returned ErrRolledBack it
// always does.
func (l *highWaterMarks) checkResponse(h *etcdserverpb.ResponseHeader, sent int64) (err error) {
	defer func() {
		if err != nil {
			l.flush()
		}
	}()
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.broken != nil:
		return l.broken
	case h.ClusterId != l.mark.Etcd:
		return l.refuse("another etcd answers: its cluster has the id %x, not %x", h.ClusterId, l.mark.Etcd)
	case h.Revision < sent:
		return l.refuse("it is at revision %d, and this node has seen %d", h.Revision, sent)
	}
	if h.Revision > l.mark.Revision {
		l.mark.Revision = h.Revision
	}
	return nil
}

// CheckIncarnation verifies that the database's incarnation counter n has not gone back.
// It does nothing with an embedded database.
func (eng *Engine) CheckIncarnation(n uint64) error {
	l := eng.marks.Load()
	if l == nil {
		return nil
	}
	defer l.flush()
	l.mu.Lock()
	defer l.mu.Unlock()
	if n < l.mark.Incarnation {
		return l.refuse("it has recorded %d sessions of this node, but the node has had %d", n, l.mark.Incarnation)
	}
	return nil
}

// RecordIncarnation stores the number of a new session before that session is used.
// It does nothing with an embedded database.
func (eng *Engine) RecordIncarnation(incarnation uint64) error {
	l := eng.marks.Load()
	if l == nil {
		return nil
	}
	l.mu.Lock()
	l.mark.Incarnation = incarnation
	broken := l.broken
	l.mu.Unlock()
	l.flush()
	return broken
}

// flushPeriodically flushes at every marksFlushInterval and when ctx ends.
func (l *highWaterMarks) flushPeriodically(ctx context.Context) {
	for more := true; more; {
		more = clock.Sleep(ctx, marksFlushInterval) == nil
		l.flush()
	}
}

// flush writes the marks to disk. A failing or hanging disk does not block checks of responses: the
// marks in memory protect this process, and the next flush tries again.
func (l *highWaterMarks) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	now := l.mark
	l.mu.Unlock()
	if now.Database = l.database(); now == l.stored {
		return
	}
	if err := replaceJSON(l.path, &now); err != nil {
		l.log.Warn("cannot save the last seen state of the external database (cluster.endpoints)",
			"path", l.path, "error", err)
		return
	}
	l.stored = now
}

// checkedKV checks the responses of an external etcd against the high-water marks. Do and Compact
// are not checked: callers use Txn for a single operation too.
type checkedKV struct {
	clientv3.KV
	l *highWaterMarks
}

// Get implements clientv3.KV.
func (k checkedKV) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	sent := k.l.minRevision()
	resp, err := k.KV.Get(ctx, key, opts...)
	if err == nil {
		err = k.l.checkResponse(resp.Header, sent)
	}
	return resp, err
}

// Put implements clientv3.KV.
func (k checkedKV) Put(ctx context.Context, key, val string, opts ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	sent := k.l.minRevision()
	resp, err := k.KV.Put(ctx, key, val, opts...)
	if err == nil {
		err = k.l.checkResponse(resp.Header, sent)
	}
	return resp, err
}

// Delete implements clientv3.KV.
func (k checkedKV) Delete(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.DeleteResponse, error) {
	sent := k.l.minRevision()
	resp, err := k.KV.Delete(ctx, key, opts...)
	if err == nil {
		err = k.l.checkResponse(resp.Header, sent)
	}
	return resp, err
}

// Txn implements clientv3.KV.
func (k checkedKV) Txn(ctx context.Context) clientv3.Txn { return &checkedTxn{k.KV.Txn(ctx), k.l} }

type checkedTxn struct {
	txn clientv3.Txn
	l   *highWaterMarks
}

// If implements clientv3.Txn.
func (t *checkedTxn) If(guards ...clientv3.Cmp) clientv3.Txn { t.txn = t.txn.If(guards...); return t }

// Then implements clientv3.Txn.
func (t *checkedTxn) Then(ops ...clientv3.Op) clientv3.Txn { t.txn = t.txn.Then(ops...); return t }

// Else implements clientv3.Txn.
func (t *checkedTxn) Else(ops ...clientv3.Op) clientv3.Txn { t.txn = t.txn.Else(ops...); return t }

// Commit implements clientv3.Txn.
func (t *checkedTxn) Commit() (*clientv3.TxnResponse, error) {
	sent := t.l.minRevision()
	resp, err := t.txn.Commit()
	if err == nil {
		err = t.l.checkResponse(resp.Header, sent)
	}
	return resp, err
}
