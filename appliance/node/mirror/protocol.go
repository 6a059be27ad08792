package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/drbd"
)

// replicatedDevice is the part of DRBD that the rules concern. The methods are those of drbd.Resource.
type replicatedDevice interface {
	State() (drbd.State, error)
	ConnectTo(ctx context.Context, m *records.Mirror, peer string, discardMyData bool) error
	Disconnect(ctx context.Context) error
	Outdate(ctx context.Context) error
	Promote(ctx context.Context) error
	ForcePromote(ctx context.Context) error
	Demote(ctx context.Context) error
	OpenFront() error
}

// recordStore is the part of records.Catalog that holds a mirror's record. Reads are linearizable.
type recordStore interface {
	Mirror(ctx context.Context, volumeID string) (records.Mirror, error)
	ReplaceMirror(ctx context.Context, volumeID string, m records.Mirror, term int64) error
}

// protocol carries out the rules for one copy. It has no goroutine and no timer. Calls must not overlap, except those
// of fencePeer and observe, which may run beside any other.
type protocol struct {
	self     string
	volumeID string
	device   replicatedDevice
	store    recordStore

	term         atomic.Int64 // elections.Term.Key of this node's latest term; 0: none yet
	attachedAnew atomic.Bool  // see copyFacts
	bypassed     atomic.Bool  // see copyFacts
	compared     bool         // the last step has found the disks compared
	link         atomic.Pointer[configuredLink]
}

// observe combines a record with the present state. It remembers a bypassed disk, because the evidence ends with the
// link or the role.
func (p *protocol) observe(m records.Mirror) (*copyFacts, error) {
	f := &copyFacts{self: p.self, record: m, attachedAnew: p.attachedAnew.Load(), bypassed: p.bypassed.Load()}
	if link := p.link.Load(); link != nil {
		f.link = *link
	}
	var err error
	f.state, err = p.device.State()
	if f.wroteOnlyToStalePeer() {
		p.bypassed.Store(true)
	}
	return f, err
}

// read returns the facts with the record as the database has it now.
func (p *protocol) read(ctx context.Context) (*copyFacts, error) {
	m, err := p.store.Mirror(ctx, p.volumeID)
	if err != nil {
		return nil, err
	}
	return p.observe(m)
}

// setCurrent records the current copies, unless the record has changed since f was read, or the term is over.
func (p *protocol) setCurrent(ctx context.Context, f *copyFacts, term int64, nodes ...string) error {
	return p.store.ReplaceMirror(ctx, p.volumeID, f.record.WithCurrent(time.Now(), nodes...), term)
}

// noteComparison ends attachedAnew once two successive steps have found the disks compared. One look is not enough,
// because a handshake can succeed here while the peer drops the connection and goes on alone.
func (p *protocol) noteComparison(f *copyFacts) {
	compared := wasCompared(f.state)
	if compared && p.compared {
		p.attachedAnew.Store(false)
	}
	p.compared = compared
}

// step carries out the next action, if there is one. cached is a recent record, which only spares needless reads.
func (p *protocol) step(ctx context.Context, cached records.Mirror) (action, error) {
	f, err := p.observe(cached)
	if err != nil {
		return actionNone, err
	}
	p.noteComparison(f)
	if chooseAction(f) == actionNone {
		return actionNone, nil
	}
	if f, err = p.read(ctx); err != nil {
		return actionNone, err
	}
	next := chooseAction(f)
	return next, p.act(ctx, next, f)
}

func (p *protocol) act(ctx context.Context, next action, f *copyFacts) error {
	switch next {
	case actionRecord:
		if term := p.term.Load(); term != 0 {
			return p.setCurrent(ctx, f, term, f.observedCurrent()...)
		}
	case actionRecordBoth:
		return p.setCurrent(ctx, f, 0, f.self, f.peer())
	case actionConnect:
		return p.connect(ctx, f, false)
	case actionYield:
		if err := p.device.Disconnect(ctx); err != nil {
			return err
		}
		// A primary that is frozen without its lunard knows a peer that may have lost its cache only as Consistent.
		if f.state.Disk != drbd.Consistent {
			if err := p.device.Outdate(ctx); err != nil {
				return err
			}
		}
		return p.connect(ctx, f, true)
	case actionDisconnect:
		return p.device.Disconnect(ctx)
	case actionForget:
		return p.forget(ctx, f)
	case actionNone:
	}
	return nil
}

// forget records that no copy is known to be current, after wroteOnlyToStalePeer. The disconnection ends the term, so
// the term is no condition. Until the record is written, each step repeats the attempt and the copy is not promoted.
func (p *protocol) forget(ctx context.Context, f *copyFacts) error {
	if f.record.IsOnlyCurrent(p.self) {
		if err := p.device.Disconnect(ctx); err != nil {
			return err
		}
		if err := p.setCurrent(ctx, f, records.AnyTerm); err != nil {
			return err
		}
	}
	p.bypassed.Store(false)
	return nil
}

func (p *protocol) connect(ctx context.Context, f *copyFacts, discardMyData bool) error {
	p.link.Store(nil)
	err := p.device.ConnectTo(ctx, &f.record, f.peer(), discardMyData)
	if err == nil {
		p.link.Store(&configuredLink{peer: f.peer(), nonce: f.record.LinkNonce})
	}
	return err
}

var (
	// errIncomplete refuses the promotion of a copy that may lack acknowledged writes.
	errIncomplete = errors.New("this node's copy may lack writes")
	errNoTerm     = errors.New("this node is not the coordinator")
)

// isFinalRefusal reports whether an error of fencePeer lasts as long as the freeze.
func isFinalRefusal(err error) bool {
	return errors.Is(err, errIncomplete) || errors.Is(err, errNoTerm)
}

// promote makes this node the primary in the given term, and opens the front.
func (p *protocol) promote(ctx context.Context, term int64) error {
	f, err := p.read(ctx)
	switch {
	case err != nil:
		return err
	case f.state.Role == drbd.Primary: // its I/O may be frozen, and belongs to the earlier term
		return errors.New("this node is still the primary of an earlier term")
	case !f.isComplete():
		return errIncomplete
	}
	if f.mustCut() {
		if err := p.device.Disconnect(ctx); err != nil {
			return err
		}
		// Until the cut, the old primary could acknowledge writes that this disk had failed to store.
		if f, err = p.observe(f.record); err != nil {
			return err
		}
		if !f.isComplete() {
			return errIncomplete
		}
	}
	current := f.record.Current
	if !f.inSync() {
		current = []string{p.self}
	}
	if err := p.setCurrent(ctx, f, term, current...); err != nil {
		return err
	}
	p.term.Store(term)
	if err := p.device.Promote(ctx); err != nil {
		return err
	}
	// DRBD also promotes a node whose disk has just failed or become the target of a resync.
	if s, err := p.device.State(); err != nil || s.Disk != drbd.UpToDate {
		return cmp.Or(err, errIncomplete)
	}
	p.attachedAnew.Store(false)
	return p.device.OpenFront()
}

// fencePeer answers DRBD, whose I/O is frozen meanwhile, whether this node may go on without its peer. It tries until
// the database has answered or ctx ends.
func (p *protocol) fencePeer(ctx context.Context) error {
	term := p.term.Load()
	if term == 0 {
		return errNoTerm
	}
	for refusedAt := int64(0); ; {
		f, err := p.read(ctx)
		switch {
		case err != nil:
			return err
		case f.record.Revision == refusedAt: // so the other condition has failed
			return errNoTerm
		case !f.isComplete():
			return errIncomplete
		}
		switch err := p.setCurrent(ctx, f, term, p.self); {
		case err == nil:
			return p.checkAttached()
		case !errors.Is(err, store.ErrConflict):
			return err
		}
		refusedAt = f.record.Revision
	}
}

// checkAttached refuses a thaw if the disk has failed meanwhile. DRBD would start a new generation on the missing disk,
// and crash. It still does if the disk fails in the milliseconds until the helper has exited.
func (p *protocol) checkAttached() error {
	if s, err := p.device.State(); err != nil || !hasDisk(s.Disk) {
		return cmp.Or(err, errIncomplete)
	}
	return nil
}

// use makes this copy the only current copy, whatever it lacks. The volume must have no coordinator.
func (p *protocol) use(ctx context.Context) error {
	if s, err := p.device.State(); err != nil || s.Role == drbd.Primary {
		return errors.Join(err, api.Errorf(api.Busy, "node %s is still the primary", p.self))
	}
	if err := p.device.Disconnect(ctx); err != nil { // ends an attempt that would discard this copy
		return err
	}
	f, err := p.read(ctx)
	switch {
	case err != nil:
		return err
	case f.record.Copy(p.self) == nil || !hasDisk(f.state.Disk):
		return api.Errorf(api.Refused, "node %s has no working disk for the volume", p.self)
	case f.state.Disk == drbd.Inconsistent:
		return api.Errorf(api.Refused, "the copy on node %s is unusable, because its resync has not finished", p.self).
			WithHint("bring the other copy back, or restore the images from a backup")
	}
	if err := p.setCurrent(ctx, f, 0, p.self); err != nil {
		return err
	}
	p.bypassed.Store(false)
	if f.state.Disk != drbd.Outdated {
		return nil
	}
	if err := p.device.ForcePromote(ctx); err != nil {
		return fmt.Errorf("declare the copy up to date: %w", err)
	}
	return p.device.Demote(ctx)
}
