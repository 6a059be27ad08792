package mirror

import (
	"context"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// simDatabase holds the mirror's record and the coordinator's key. A stored record is never changed in place.
type simDatabase struct {
	w        *simWorld
	record   records.Mirror
	revision int64
	term     int64 // 0: there is no coordinator
	holder   *simDaemon
	underWay []*transaction
}

// transaction is a call of ReplaceMirror. It can arrive after its caller has given up, or has died.
type transaction struct {
	record records.Mirror
	term   int64
	issuer *simDaemon
	forced bool // by `volume mirror use`
	done   bool
	err    error
}

func (db *simDatabase) put(m records.Mirror) {
	db.revision++
	m.Revision = db.revision
	db.record = m
	db.w.sinceRecord = 0
	db.w.trace("record: %v of %d copies", m.Current, len(m.Copies))
}

func (db *simDatabase) commit(t *transaction) {
	db.underWay = slices.DeleteFunc(db.underWay, func(other *transaction) bool { return other == t })
	t.done = true
	if t.record.Revision != db.record.Revision || t.term != records.AnyTerm && t.term != db.term {
		t.err = store.ErrConflict
		return
	}
	if len(t.record.Current) == 0 {
		db.w.noteUnknownCopies(t.issuer)
	}
	db.put(t.record)
	if t.forced {
		db.w.acceptLoss(t.record.Current[0])
	}
}

func (db *simDatabase) beginTerm(d *simDaemon) {
	db.revision++
	db.term = db.revision
	db.holder = d
	d.term = db.term
	db.w.trace("%s: wins term %d", d.node.name, d.term)
}

func (db *simDatabase) endTerm() {
	db.w.trace("term %d ends", db.term)
	db.term = 0
	db.holder = nil
}

// mayBecomeOnlyCurrent reports whether a node's copy is the only current copy, or will be after a pending transaction.
func (db *simDatabase) mayBecomeOnlyCurrent(node string) bool {
	return db.record.IsOnlyCurrent(node) || slices.ContainsFunc(db.underWay, func(t *transaction) bool {
		return t.record.Revision == db.record.Revision && t.record.IsOnlyCurrent(node)
	})
}

// mayBecomeStale reports whether a node's copy is stale, or will be after a pending transaction.
func (db *simDatabase) mayBecomeStale(node string) bool {
	peer := db.record.PeerOf(node)
	return peer != nil && db.mayBecomeOnlyCurrent(peer.Node)
}

// simClient implements recordStore for one node. It retries as store.KV.Retry does.
type simClient struct{ node *simNode }

// reach waits for the database. Only fencePeer waits longer than an isolation lasts.
func (c simClient) reach() error {
	w := c.node.w
	patient := w.running.patient
	switch {
	case !w.await(func() bool { return !patient || !c.node.has(isolated) }):
		return errKilled
	case c.node.has(isolated):
		return store.ErrUnavailable
	}
	return nil
}

func (c simClient) Mirror(context.Context, string) (records.Mirror, error) {
	if err := c.reach(); err != nil {
		return records.Mirror{}, err
	}
	return c.node.w.db.record, nil
}

func (c simClient) ReplaceMirror(_ context.Context, _ string, m records.Mirror, term int64) error {
	w := c.node.w
	task := w.running
	issuer := c.node.daemon
	forced := issuer != nil && issuer.mustUse && term == 0 && len(m.Current) == 1
	for !task.killed {
		t := &transaction{record: m, term: term, issuer: issuer, forced: forced}
		w.db.underWay = append(w.db.underWay, t)
		if err := c.reach(); err != nil {
			return err
		}
		lost := w.losesAnswers && w.oneIn(4)
		if !t.done && (!lost || w.oneIn(2)) {
			w.db.commit(t)
		}
		if !lost {
			return t.err
		}
		w.tally["lost answers"]++
		if !task.patient && w.oneIn(2) {
			return store.ErrUnavailable
		}
	}
	return errKilled
}
