package md

import (
	"errors"
	"slices"
	"time"
)

// A resync that meets a range which all members list as bad adds it to their lists again. On Linux 6.12 that fails,
// because it is there already, and md starts the resync again without end. md skips members that have the flag
// write_error. It would also leave them out of writes to their bad blocks, so all writes are held while it is set.

const (
	// stallLimit is how long a resync may show no progress; md updates its position every 5 s.
	stallLimit = 12 * time.Second
	// passLimit is how long writes are then held.
	passLimit = time.Second
)

// ResyncWatch helps the resync of one array past such ranges.
type ResyncWatch struct {
	furthest int64
	since    time.Time // when the resync reached furthest; zero unless it has such a range ahead
}

// Step is to be called at least once a second, and not during another change of the array.
func (w *ResyncWatch) Step(a Array) error {
	s, err := a.Status()
	if err != nil || !s.ResyncPending || slices.ContainsFunc(s.Members, func(m Member) bool { return m.BadBlocks == nil }) {
		*w = ResyncWatch{}
		return err
	}
	if s.Position > w.furthest || w.since.IsZero() {
		*w = ResyncWatch{s.Position, time.Now()}
	}
	if time.Since(w.since) < stallLimit {
		return nil
	}
	held := a.HoldWrites(Range{Length: s.Size}, func() { err = a.passBadBlocks(s.Members) })
	w.since = time.Now()
	return errors.Join(err, held)
}

func (a Array) passBadBlocks(members []Member) (err error) {
	for _, m := range members {
		err = errors.Join(err, a.set(m.folder+"/state", "write_error"))
	}
	for began := time.Now(); err == nil && time.Since(began) < passLimit; time.Sleep(busyPoll) {
		if position, _ := a.get("resync_start"); position == "none" {
			break
		}
	}
	for _, m := range members {
		err = errors.Join(err, a.set(m.folder+"/state", "-write_error"))
	}
	return err
}
