package export

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/uring"
	"lunar/iscsi"
	"lunar/iscsi/scsi"
)

// TableDeps holds the arguments of NewTable.
type TableDeps struct {
	Log        *slog.Logger
	DB         *cluster.DB
	Engine     *uring.Engine
	Front      *iscsi.Server
	Shutdown   *operation.Shutdown
	Membership *lease.Manager
	Volumes    *volumes.Table
	// SinglePathHold is how long the I/O of hosts without multipath waits while this node cannot serve a volume.
	SinglePathHold time.Duration
	// RefreshSiteRules calls SetSiteRules with what the database has now. It may be nil.
	RefreshSiteRules func(ctx context.Context) error
}

// Table holds the targets, LUNs and units that this node serves. Callers that change it hold the
// change lock.
type Table struct {
	Gate *AccessGate

	deps TableDeps

	directory      *unitDirectory
	reservations   *reservationStore
	lineage        unitLineage
	temporaryBytes atomic.Int64  // of the requests that wait for temporary targets
	statesMu       sync.Mutex    // orders the changes of access states; taken before mu
	states         appliedStates // guarded by statesMu

	subsets sync.Map // by name, the *records.Target that have Nodes; lanes read it

	siteRules atomic.Pointer[[]SiteRule]

	withheld withheldImages           // guarded by the change lock
	applied  map[*records.Target]bool // likewise; see setApplied

	mu           sync.RWMutex // guards the maps, and the fields of their values that say so
	targets      map[string]*exportedTarget
	units        *unitIndex
	mappings     mappingIndex
	placeholders map[*mappedLUN]*scsi.LogicalUnit // mapped while the LUN has no unit
}

// NewTable returns an empty table. The caller must Close it.
func NewTable(d TableDeps) *Table {
	tbl := &Table{
		deps: d,

		directory:    newUnitDirectory(),
		targets:      map[string]*exportedTarget{},
		units:        newUnitIndex(),
		mappings:     mappingIndex{},
		placeholders: map[*mappedLUN]*scsi.LogicalUnit{},
		withheld:     withheldImages{},
		applied:      map[*records.Target]bool{},
	}
	tbl.Gate = newAccessGate(d.Front, tbl.directory)
	tbl.reservations = newReservationStore(tbl, d.DB, clusterNodes{d.Membership})
	return tbl
}

// Responsive reports whether the table's lock can be taken in time, for the watchdog.
func (tbl *Table) Responsive(ctx context.Context, within time.Duration) bool {
	return operation.CanLock(ctx, &tbl.mu, within)
}

// exportedTarget is an exported target. Its name and scsi never change; Table.mu guards the rest.
type exportedTarget struct {
	name   string
	scsi   *scsi.Target
	record records.Target // its LUNs are in luns
	luns   map[uint16]*mappedLUN
	reason string // why nobody may log in; empty: nothing is wrong

	// applied is the shared record that the target matches completely, or nil. The change lock guards it.
	applied *records.Target
}

// mappedLUN is a row of a target's LUN map.
type mappedLUN struct {
	record    records.LUN
	unit      *Unit  // nil: not available now
	reason    string // why it is not available
	relocated bool   // its image has moved, and Apply has not seen that yet
}

// target finds a target by name.
func (tbl *Table) target(name string) (*exportedTarget, error) {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	if t := tbl.targets[strings.ToLower(name)]; t != nil {
		return t, nil
	}
	return nil, api.Errorf(api.NotFound, "there is no target %q", name).WithHint("`lunarctl target list` shows the targets")
}

// sortedTargets returns the targets, sorted by name.
func (tbl *Table) sortedTargets() []*exportedTarget {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return slices.SortedFunc(maps.Values(tbl.targets), func(a, b *exportedTarget) int { return cmp.Compare(a.name, b.name) })
}

// lunsOf returns a copy of a target's LUN map.
func (tbl *Table) lunsOf(t *exportedTarget) map[uint16]*mappedLUN {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return maps.Clone(t.luns)
}

// TargetCount returns the number of targets.
func (tbl *Table) TargetCount() int {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return len(tbl.targets)
}

// addTarget offers a target on every portal, with those of its LUNs that are available. The caller
// holds the change lock.
func (tbl *Table) addTarget(ctx context.Context, record records.Target) (*exportedTarget, error) {
	t := &exportedTarget{name: record.Name, record: record, luns: map[uint16]*mappedLUN{}}
	t.scsi = scsi.NewTarget(record.Name, scsi.TargetOptions{
		Buffers: tbl.deps.Engine.Pool(), Log: tbl.deps.Log, Post: tbl.post,
		Units:        tbl.directory.viewFrom(record.Name),
		Reservations: scsi.ReservationOptions{Store: tbl.reservations},
	})
	for _, l := range record.LUNs {
		t.luns[l.Number] = &mappedLUN{record: l}
		tbl.attach(ctx, t, t.luns[l.Number])
	}
	access, err := tbl.accessPolicy(&record)
	if err != nil {
		t.reason = err.Error()
		tbl.deps.Log.Error("cannot load a target's access rules; all logins are refused",
			"target", t.name, "error", err)
	}
	tbl.publishSubset(record)
	if err := tbl.Gate.add(iscsi.Export{Name: t.name, Target: t.scsi}, access); err != nil {
		tbl.Gate.forget(t.name)
		tbl.subsets.Delete(t.name)
		return nil, errors.Join(err, tbl.detachAll(ctx, t))
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.targets[t.name] = t
	for _, l := range t.luns {
		tbl.mappings.add(t, l)
	}
	return t, nil
}

func (tbl *Table) post(lane int, fn func()) error { return tbl.deps.Engine.Ring(lane).Post(fn) }

// attach brings a LUN on line. If that fails, it records the reason and maps a placeholder, which
// initiators see as not ready. The caller holds the change lock.
func (tbl *Table) attach(ctx context.Context, t *exportedTarget, l *mappedLUN) {
	u, err := tbl.acquireUnit(ctx, l.record)
	if err == nil {
		if err = t.mapUnit(l.record.Number, u.lu); err == nil {
			// a record may have been saved during the mapping
			err = tbl.reservations.refresh(ctx, u.naa)
		}
		if err != nil {
			err = errors.Join(err, tbl.mapPlaceholder(t, l), tbl.releaseUnit(ctx, u))
		}
	} else if tbl.placeholders[l] == nil { // all writers hold the change lock
		err = errors.Join(err, tbl.mapPlaceholder(t, l))
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	if err != nil {
		if l.reason != err.Error() { // thousands of LUNs may fail in the same way at every retry
			tbl.deps.Log.Warn("a LUN is not available", "target", t.name, "lun", l.record.Number, "error", err)
		}
		l.unit, l.reason = nil, err.Error()
		return
	}
	l.unit = u
	l.reason = ""
	delete(tbl.placeholders, l)
	tbl.directory.add(t.name, l.record.NAA, u.lu)
}

// mapUnit maps a unit at a number, replacing any unit that is there.
func (t *exportedTarget) mapUnit(number uint16, lu *scsi.LogicalUnit) error {
	if t.scsi.Unit(number) == nil {
		return t.scsi.Map(number, lu)
	}
	return t.scsi.Replace(number, lu)
}

// mapPlaceholder maps a unit that has the LUN's identity and is not ready.
func (tbl *Table) mapPlaceholder(t *exportedTarget, l *mappedLUN) error {
	lu, err := tbl.placeholderUnit(l.record)
	if err == nil {
		err = t.mapUnit(l.record.Number, lu)
	}
	if err != nil {
		return err
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.placeholders[l] = lu
	return nil
}

// makeUnavailable replaces a LUN's unit with a placeholder. The caller holds the change lock.
func (tbl *Table) makeUnavailable(ctx context.Context, t *exportedTarget, l *mappedLUN, reason string) error {
	tbl.mu.Lock()
	u := l.unit
	l.unit, l.reason = nil, reason
	tbl.mu.Unlock()
	if u == nil {
		return nil
	}
	tbl.directory.remove(t.name, l.record.NAA)
	return errors.Join(tbl.mapPlaceholder(t, l), tbl.releaseUnit(ctx, u))
}

// detach unmaps a LUN from the SCSI target and releases its unit. The caller holds the change lock.
func (tbl *Table) detach(ctx context.Context, t *exportedTarget, l *mappedLUN) error {
	tbl.mu.Lock()
	u := l.unit
	l.unit = nil
	delete(tbl.placeholders, l)
	tbl.mu.Unlock()
	var err error
	if t.scsi.Unit(l.record.Number) != nil {
		err = t.scsi.Unmap(l.record.Number)
	}
	if u == nil {
		return err
	}
	tbl.directory.remove(t.name, l.record.NAA)
	return errors.Join(err, tbl.releaseUnit(ctx, u))
}

func (tbl *Table) detachAll(ctx context.Context, t *exportedTarget) error {
	var errs []error
	for _, l := range t.luns {
		errs = append(errs, tbl.detach(ctx, t, l))
	}
	return errors.Join(errs...)
}

// logoutLimit bounds the wait for initiators to leave a target that is deleted.
const logoutLimit = 15 * time.Second

// removeTarget ends a target's sessions and takes its LUNs off line. The caller holds the change
// lock.
func (tbl *Table) removeTarget(ctx context.Context, t *exportedTarget) error {
	tbl.setApplied(t, nil)
	wait, cancel := context.WithTimeout(ctx, logoutLimit)
	defer cancel()
	var err error
	if isGenerated(t.name) { // a detached host gets no time to log out
		err = errors.Join(tbl.Gate.set(t.name, &iscsi.Policy{Initiators: []string{}}), tbl.dropForbidden(wait, t.name))
	}
	err = errors.Join(err, tbl.deps.Front.RemoveTarget(wait, t.name))
	tbl.Gate.forget(t.name)
	err = errors.Join(err, tbl.detachAll(ctx, t))
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	delete(tbl.targets, t.name)
	tbl.subsets.Delete(t.name)
	for _, l := range t.luns {
		tbl.mappings.remove(t, l)
	}
	return err
}

// accessPolicy returns a target's login policy. If a secret cannot be unsealed, it returns the
// error together with a policy that admits no initiator.
func (tbl *Table) accessPolicy(t *records.Target) (*iscsi.Policy, error) {
	p := allowList(t)
	if t.CHAP == nil {
		return p, nil
	}
	p.KeepSessions = !t.CHAP.EndsSessions()
	var err error
	switch p.CHAP, err = tbl.credentials(t); {
	case err == nil:
	case isGenerated(t.Name): // a host that is not on the list would take itself for detached
		p.CHAP = &iscsi.Credentials{User: rand.Text(), Secret: []byte(rand.Text())}
	default:
		p = &iscsi.Policy{Initiators: []string{}}
	}
	return p, err
}

// allowList returns a target's login policy without CHAP.
func allowList(t *records.Target) *iscsi.Policy {
	if !t.Restricted {
		return &iscsi.Policy{}
	}
	p := &iscsi.Policy{Initiators: append([]string{}, t.Allow...)}
	for _, initiator := range t.Allow {
		h := t.Hosts[initiator]
		for _, a := range h.Addresses {
			p.Bound = append(p.Bound, iscsi.BoundInitiator{Name: h.Alias, Address: a})
		}
	}
	return p
}

func (tbl *Table) credentials(t *records.Target) (*iscsi.Credentials, error) {
	if t.CHAP.LacksSecret() {
		return nil, errNoSecret
	}
	secret, err := tbl.deps.DB.Unseal(t.CHAP.Sealed, chapSealLabel(t.Name, t.CHAP.User))
	if err != nil {
		return nil, err
	}
	c := &iscsi.Credentials{User: t.CHAP.User, Secret: []byte(secret)}
	if t.CHAP.MutualUser == "" {
		return c, nil
	}
	if secret, err = tbl.deps.DB.Unseal(t.CHAP.MutualSealed, mutualSealLabel(t.Name, t.CHAP.MutualUser)); err != nil {
		return nil, err
	}
	c.MutualUser, c.MutualSecret = t.CHAP.MutualUser, []byte(secret)
	return c, nil
}
