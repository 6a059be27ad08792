package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// RemoveStale removes the targets and LUNs that are not in stored, and the LUNs that differ from
// it. stored is sorted by name, and is never modified afterwards.
func (tbl *Table) RemoveStale(ctx context.Context, stored []*records.Target) error {
	var errs []error
	for _, t := range tbl.outdatedTargets(stored) {
		errs = append(errs, tbl.removeStale(ctx, t, stored))
	}
	return errors.Join(errs...)
}

// outdatedTargets returns the targets that may differ from stored, including the targets that stored lacks.
func (tbl *Table) outdatedTargets(stored []*records.Target) (out []*exportedTarget) {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	deleted := len(tbl.targets)
	for _, r := range stored {
		if tbl.applied[r] {
			deleted--
		} else if t := tbl.targets[r.Name]; t != nil {
			deleted--
			out = append(out, t)
		}
	}
	if deleted == 0 {
		return out
	}
	for name, t := range tbl.targets {
		if _, found := searchTarget(stored, name); !found {
			out = append(out, t)
		}
	}
	slices.SortFunc(out, func(a, b *exportedTarget) int { return cmp.Compare(a.name, b.name) })
	return out
}

func searchTarget(stored []*records.Target, name string) (int, bool) {
	return slices.BinarySearchFunc(stored, name, func(r *records.Target, name string) int {
		return cmp.Compare(r.Name, name)
	})
}

// setApplied notes the shared record that a target matches completely, or with nil that there is none. RemoveStale and
// Apply skip such a record. A command that changes the table has changed the database before, so the next list has
// another pointer. The caller holds the change lock.
func (tbl *Table) setApplied(t *exportedTarget, r *records.Target) {
	delete(tbl.applied, t.applied)
	t.applied = r
	if r != nil {
		tbl.applied[r] = true
	}
}

func (tbl *Table) removeStale(ctx context.Context, t *exportedTarget, stored []*records.Target) error {
	tbl.setApplied(t, nil)
	i, found := searchTarget(stored, t.name)
	if !found && isAttached(t.name) {
		tbl.deps.Front.MarkRemoved(t.name) // its last host may give up what it has queued
	}
	// If the target was made again, its old sessions must not reach the new image.
	if !found || isAttached(t.name) && !stored[i].Created.Equal(t.record.Created) {
		return tbl.removeTarget(ctx, t)
	}
	var errs []error
	for number, l := range tbl.lunsOf(t) {
		if now, ok := stored[i].LUN(number); ok && hasMoved(l.record, now) {
			errs = append(errs, tbl.relocate(ctx, t, l, now))
		} else if !ok || now != l.record {
			errs = append(errs, tbl.detach(ctx, t, l))
			tbl.dropLUN(t, l)
		}
	}
	return errors.Join(errs...)
}

func (tbl *Table) addLUN(t *exportedTarget, l *mappedLUN) {
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	t.luns[l.record.Number] = l
	tbl.mappings.add(t, l)
}

func (tbl *Table) dropLUN(t *exportedTarget, l *mappedLUN) {
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	delete(t.luns, l.record.Number)
	tbl.mappings.remove(t, l)
}

// Apply adds the new targets, and gives the existing ones their new LUNs and access rules. The records are never
// modified afterwards.
func (tbl *Table) Apply(ctx context.Context, stored []*records.Target) error {
	var changed []*records.Target
	narrowed := tbl.Gate.narrowedTargets()
	for _, r := range stored {
		if !tbl.applied[r] || len(narrowed) > 0 && narrowed[r.Name] {
			changed = append(changed, r)
		}
	}
	var errs []error
	// A failover may have mapped the new LUN.
	if tbl.deps.RefreshSiteRules != nil && slices.ContainsFunc(changed, tbl.hasNewLUN) {
		if err := tbl.deps.RefreshSiteRules(ctx); err != nil {
			errs = append(errs, err)
			changed = slices.DeleteFunc(changed, tbl.hasNewLUN)
		}
	}
	defer tbl.AnnounceLUNs(changed)()
	for _, r := range changed {
		t, err := tbl.target(r.Name)
		if err != nil {
			t, err = tbl.addTarget(ctx, *r)
		} else {
			tbl.setApplied(t, nil)
			err = tbl.updateTarget(ctx, t, *r)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("target %s: %w", r.Name, err))
		} else if t.reason == "" && t.hasExactly(r.LUNs) {
			tbl.setApplied(t, r)
		}
	}
	return errors.Join(errs...)
}

// hasExactly reports whether the target has these LUNs and no others. The caller holds the change lock.
func (t *exportedTarget) hasExactly(luns []records.LUN) bool {
	return len(luns) == len(t.luns) && !slices.ContainsFunc(luns, func(l records.LUN) bool {
		return t.luns[l.Number] == nil || t.luns[l.Number].record != l
	})
}

// hasNewLUN reports whether a record has a LUN that this node has not mapped.
func (tbl *Table) hasNewLUN(r *records.Target) bool {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	t := tbl.targets[r.Name]
	return slices.ContainsFunc(r.LUNs, func(l records.LUN) bool { return t == nil || t.luns[l.Number] == nil })
}

func (tbl *Table) updateTarget(ctx context.Context, t *exportedTarget, r records.Target) error {
	known := tbl.lunsOf(t)
	for _, record := range r.LUNs {
		if l := known[record.Number]; l != nil {
			if l.relocated && l.unit == nil {
				tbl.attach(ctx, t, l)
			}
			l.relocated = false
			continue
		}
		l := &mappedLUN{record: record}
		tbl.attach(ctx, t, l)
		tbl.addLUN(t, l)
	}
	if !tbl.Gate.isNarrowed(t.name) && t.reason == "" && reflect.DeepEqual(t.record, r) {
		return nil // SetAccess copies the table of all targets
	}
	policy, accessErr := tbl.accessPolicy(&r)
	err := errors.Join(tbl.Gate.set(t.name, policy), tbl.dropForbidden(ctx, t.name))
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	t.record = r
	tbl.publishSubset(r)
	if t.reason = ""; accessErr != nil {
		t.reason = accessErr.Error()
	}
	return err
}

// ReopenGoneImages opens the LUNs again whose files no longer exist. That happens to a node that is
// away while an image is unmapped, reverted and mapped again. The caller holds the change lock.
func (tbl *Table) ReopenGoneImages(ctx context.Context) error {
	if tbl.findUnit(func(u *Unit) bool { return u.image.Gone() }) == nil {
		return nil
	}
	var errs []error
	for _, t := range tbl.sortedTargets() {
		for _, l := range tbl.lunsOf(t) {
			if l.unit != nil && l.unit.image.Gone() {
				errs = append(errs, tbl.makeUnavailable(ctx, t, l, "its image was replaced"))
			}
		}
	}
	tbl.RetryLUNs(ctx)
	return errors.Join(errs...)
}

// RetryLUNs opens the unavailable LUNs again, and reports whether one came back. It opens only those
// that the database still has: the path of another may be a different disk's by now. The caller holds
// the change lock.
func (tbl *Table) RetryLUNs(ctx context.Context) (recovered bool) {
	return tbl.RetryLUNsOf(ctx, func(string) bool { return true })
}

// RetryLUNsOf is RetryLUNs for the selected volumes.
func (tbl *Table) RetryLUNsOf(ctx context.Context, selected func(volumeID string) bool) (recovered bool) {
	luns := tbl.unavailableLUNs(selected)
	defer tbl.announceUnavailable(luns)()
	for t, l := range luns {
		limited, cancel := context.WithTimeout(ctx, operation.RecordTimeout)
		stored, err := tbl.deps.DB.Target(limited, t.name)
		cancel()
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			tbl.deps.Log.Warn("cannot retry unavailable LUNs: the database read failed", "error", err)
			break
		}
		if now, ok := stored.LUN(l.record.Number); !ok || now != l.record {
			continue
		}
		if tbl.attach(ctx, t, l); l.unit != nil {
			recovered = true
			tbl.deps.Log.Info("a LUN is back", "target", t.name, "lun", l.record.Number)
		}
	}
	return recovered
}

// unavailableLUNs yields the LUNs that are offline although their volume is selected and online. The caller
// holds the change lock, which keeps the set of LUNs fixed.
func (tbl *Table) unavailableLUNs(selected func(volumeID string) bool) iter.Seq2[*exportedTarget, *mappedLUN] {
	type pair struct {
		t *exportedTarget
		l *mappedLUN
	}
	var found []pair
	tbl.mu.RLock()
	for _, t := range tbl.targets {
		for _, l := range t.luns {
			if l.unit == nil && selected(l.record.VolumeID) && tbl.deps.Volumes.ByID(l.record.VolumeID) != nil {
				found = append(found, pair{t: t, l: l})
			}
		}
	}
	tbl.mu.RUnlock()
	return func(yield func(*exportedTarget, *mappedLUN) bool) {
		for _, f := range found {
			if v := tbl.deps.Volumes.ByID(f.l.record.VolumeID); v.OfflineReason() == "" && !yield(f.t, f.l) {
				return
			}
		}
	}
}

// DetachTargets detaches all LUNs and keeps the targets.
func (tbl *Table) DetachTargets(ctx context.Context) error {
	var errs []error
	for _, t := range tbl.sortedTargets() {
		errs = append(errs, tbl.detachAll(ctx, t))
	}
	return errors.Join(errs...)
}

// RemoveTargets removes all targets and ends their sessions. It logs failures and returns nil.
func (tbl *Table) RemoveTargets(ctx context.Context) error {
	for _, t := range tbl.sortedTargets() {
		if err := tbl.removeTarget(ctx, t); err != nil {
			tbl.deps.Log.Warn("a target was not removed cleanly", "target", t.name, "error", err)
		}
	}
	return nil
}

// DetachVolume takes the LUNs of a volume off line on this node. The caller holds the change lock.
func (tbl *Table) DetachVolume(ctx context.Context, v *volumes.Volume, reason string) error {
	var errs []error
	for _, t := range tbl.sortedTargets() {
		for _, l := range tbl.lunsOf(t) {
			if l.volumeID() != v.ID {
				continue
			}
			errs = append(errs, tbl.makeUnavailable(ctx, t, l, reason))
		}
	}
	return errors.Join(errs...)
}

// Export offers a target that this node does not have yet. The caller holds the change lock.
func (tbl *Table) Export(ctx context.Context, record records.Target) error {
	_, err := tbl.addTarget(ctx, record)
	return err
}
