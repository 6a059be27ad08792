package raid

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// database is etcd with the mirror's record and the coordinator's key.
type database struct {
	record   records.Mirror
	revision int64
	key      int64 // the revision at which the coordinator's key was created; 0: there is none
	holder   *term
	restores int
	backup   records.Mirror
}

func cloneRecord(m records.Mirror) records.Mirror {
	m.Copies = slices.Clone(m.Copies)
	m.Current = slices.Clone(m.Current)
	return m
}

func (w *world) put(m records.Mirror) {
	if len(m.Current) > 0 && !slices.Equal(m.Current, w.db.record.Current) {
		w.delicateMoment()
	}
	if was := &w.db.record; was.IsReplacing() && m.IsCurrentDisk(was.Replacement.ID()) {
		w.count("replacement")
		w.delicateMoment()
	}
	for _, c := range m.Copies {
		if n := w.node(c.Node); n.other != nil && n.other.id == c.DiskID {
			n.disk, n.other = n.other, n.disk
		}
	}
	w.db.revision++
	w.db.record = cloneRecord(m)
	w.db.record.Revision = w.db.revision
	if w.trace != nil {
		text := ""
		for _, c := range m.Disks() {
			text += fmt.Sprintf(" %s#%d(full %t, begun %t, follower %t)",
				c.Node, c.DiskID, c.FullResync, c.ResyncBegun, c.Follower)
		}
		w.logf("record: current %v of%s, incomplete %t", m.Current, text, m.BitmapIncomplete)
	}
	w.noteRecord()
}

func (w *world) deleteKey(t *term) {
	if w.db.holder == t {
		w.logf("%s loses the key", t)
		w.db.holder = nil
		w.db.key = 0
	}
}

// restore goes back to the backup and its revision. A coordinator may survive that, but serves no more reads.
func (w *world) restore() {
	w.logf("the database is restored")
	w.db.restores++
	w.db.holder = nil
	w.db.key = 0
	w.db.revision = w.db.backup.Revision
	for _, t := range w.terms {
		t.readsUntil = 0
	}
	m := w.db.backup
	m = m.WithCurrent(time.Time{}) // as records.Catalog.ForgetCurrentCopies does
	w.put(m)
}

// client is a node's connection to the database.
type client struct {
	*world
	node    *node
	chooses *disk // its writes are an administrator's choice of this disk
}

func (c client) reach() error {
	c.pause()
	if c.node.noDatabase {
		c.sleep(tickTime)
		return store.ErrUnavailable
	}
	return nil
}

func (c client) Mirror(ctx context.Context, id string) (records.Mirror, error) {
	return c.MirrorInTerm(ctx, id, records.AnyTerm)
}

func (c client) inTerm(term int64) bool { return term == records.AnyTerm || term == c.db.key }

func (c client) MirrorInTerm(_ context.Context, _ string, term int64) (records.Mirror, error) {
	if err := c.reach(); err != nil {
		return records.Mirror{}, err
	}
	m, inTerm := cloneRecord(c.db.record), c.inTerm(term)
	c.pause()
	if !inTerm {
		return records.Mirror{}, store.ErrConflict
	}
	return m, nil
}

func (c client) ReplaceMirror(_ context.Context, _ string, m records.Mirror, term int64) error {
	restores := c.db.restores
	if err := c.reach(); err != nil {
		return err
	}
	m = cloneRecord(m)
	commit := func() error {
		if c.db.restores != restores || c.db.record.Revision != m.Revision || !c.inTerm(term) {
			return store.ErrConflict
		}
		c.chosen = c.chooses
		c.put(m)
		c.chosen = nil
		return nil
	}
	if c.calm || !c.chance(c.ambiguity) {
		err := commit()
		c.pause()
		return err
	}
	c.count("ambiguous transaction")
	if c.chance(60) { // the proposal is still on its way
		c.after(c.rand.IntN(8*tickTime), func() { _ = commit() })
		return store.ErrUnavailable
	}
	_ = commit() // the answer is lost, and the next attempt conflicts
	c.pause()
	return pick(&c.scheduler, []error{store.ErrConflict, store.ErrUnavailable})
}
