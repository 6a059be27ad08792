package mirror

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/md"
	"lunar/internal/clock"
)

const (
	// sliceSize is how much md checks at once. A slice that differs is read a second time, as far as it is in use.
	sliceSize = 64 << 20
	// batchTime is how long slices are checked before their results are stored. An interruption repeats that much.
	batchTime = 3 * time.Second
	// maxSuspect bounds the slices of a batch that differ, in bytes.
	maxSuspect = 4 << 30
	// walkShare keeps the walks over all files to about a tenth of the time.
	walkShare = 10
)

var (
	errCopiesChanged = errors.New("a copy has left the array")
	errReplaced      = errors.New("the verification has been canceled or replaced")
)

// verificationRun carries out one request, in batches of slices.
type verificationRun struct {
	*verifyDeps
	requested time.Time

	// reported has the read errors before the present batch. It outlasts an interruption, because md does not meet
	// again what it has repaired.
	reported errorCounts
	walkTime time.Duration // of the last batch
	due      time.Time     // when the bytes that were read so far fit the resync limit
}

// checkedRange is the result of checking the device from begin to end.
type checkedRange struct {
	begin, end          int64
	suspect             layout.Ranges // where md has counted differences, or has not compared
	different, repaired layout.Ranges
}

// run continues at the position in the record.
func (v *verificationRun) run(ctx context.Context) error {
	for {
		m, err := v.read(ctx)
		if err != nil {
			return err
		}
		state := m.Verification
		if state == nil || !state.Requested.Equal(v.requested) || !state.Finished.IsZero() {
			return nil
		}
		if err := v.runBatch(ctx, *state); err != nil {
			return err
		}
	}
}

func (v *verificationRun) runBatch(ctx context.Context, state records.MirrorVerification) error {
	// Without the file system, the results could not be named, and md's repairs would go unreported.
	if err := v.visitUsers(ctx, nil, nil); err != nil {
		return err
	}
	before, err := v.observe(ctx)
	if err != nil {
		return err
	}
	if v.reported == nil {
		v.reported = before.errorCounts()
	}
	b := checkedRange{begin: state.Position, end: state.Position}
	if err := v.checkSlices(ctx, &b, before.size); err != nil {
		return err
	}
	checked, err := v.observe(ctx)
	if err != nil {
		return err
	}
	b.repaired = checked.failedReads(v.reported).Subtract(checked.unreadable().Align(md.CheckUnit))
	if b.different, err = v.findDifferences(ctx, b.suspect, checked.inSync()); err != nil {
		return err
	}
	after, err := v.observe(ctx)
	if err != nil {
		return err
	}
	if len(after.inSync()) < len(before.inSync()) {
		return errCopiesChanged
	}
	if err := v.addResults(ctx, &state, &b); err != nil {
		return err
	}
	if err := v.store(ctx, &b, state, after); err != nil {
		return err
	}
	v.reported = after.errorCounts()
	return nil
}

// checkSlices extends a batch until its time is over, or up to size.
func (v *verificationRun) checkSlices(ctx context.Context, b *checkedRange, size int64) error {
	last := size / md.CheckUnit * md.CheckUnit
	deadline := time.Now().Add(max(batchTime, walkShare*v.walkTime))
	for b.end < last && time.Now().Before(deadline) && b.suspect.Bytes() < maxSuspect {
		slice := md.Range{Offset: b.end, Length: min(sliceSize, last-b.end)}
		if err := v.check(ctx, b, slice); err != nil {
			return err
		}
		b.end += slice.Length
		if err := v.pace(ctx, slice.Length); err != nil {
			return err
		}
	}
	if b.end >= last { // md cannot check a part of a unit
		b.suspect = b.suspect.Append(layout.Range{Off: last, Len: size - last})
		b.end = size
	}
	return nil
}

// check lets md check a range. Where md gives up, it checks the halves.
func (v *verificationRun) check(ctx context.Context, b *checkedRange, r md.Range) error {
	result, err := v.array.Check(ctx, r)
	if err != nil {
		return err
	}
	if !result.Complete && r.Length > md.CheckUnit {
		half := r.Length / md.CheckUnit / 2 * md.CheckUnit
		if err := v.check(ctx, b, md.Range{Offset: r.Offset, Length: half}); err != nil {
			return err
		}
		return v.check(ctx, b, md.Range{Offset: r.Offset + half, Length: r.Length - half})
	}
	if !result.Complete || result.Different > 0 {
		b.suspect = b.suspect.Append(layout.Range{Off: r.Offset, Len: r.Length})
	}
	return nil
}

// pace waits until reading further bytes fits the resync limit. md measures its speed anew for each slice, and so lets
// short checks exceed the limit.
func (v *verificationRun) pace(ctx context.Context, bytes int64) error {
	if earliest := time.Now().Add(-time.Second); v.due.Before(earliest) {
		v.due = earliest
	}
	v.due = v.due.Add(time.Duration(bytes) * time.Second / time.Duration(v.limit()))
	if err := clock.Sleep(ctx, time.Until(v.due)); err != nil {
		return err
	}
	return ctx.Err()
}

// findDifferences compares the parts of suspect that are in use. Free space differs after a discard, and on disks that
// were not zeroed.
func (v *verificationRun) findDifferences(
	ctx context.Context, suspect layout.Ranges, copies []copyState,
) (layout.Ranges, error) {
	if len(copies) < 2 {
		return nil, errCopiesChanged
	}
	for i := range copies {
		suspect = suspect.Subtract(copies[i].badBlocks.Align(blockSize))
	}
	if len(suspect) == 0 {
		return nil, nil
	}
	data, metadata := layout.RangeSet{Limit: maxRanges}, layout.RangeSet{Limit: maxRanges}
	began := time.Now()
	err := v.visitUsers(ctx, suspect, func(u coordinator.Use) {
		if u.User == (coordinator.User{}) {
			metadata.Add(u.Device)
		} else {
			data.Add(u.Device)
		}
	})
	if err != nil {
		return nil, err
	}
	v.walkTime = time.Since(began)
	c := legComparer{array: v.array}
	defer c.close()
	if err := c.open(copies); err != nil {
		return nil, err
	}
	inData, err := c.find(ctx, data.Take(), false, v.pace)
	if err != nil {
		return nil, err
	}
	inMetadata, err := c.find(ctx, metadata.Take(), true, v.pace)
	return inData.Union(inMetadata), err
}

// addResults adds a batch to state. A difference counts only if its block is still in use.
func (v *verificationRun) addResults(ctx context.Context, state *records.MirrorVerification, b *checkedRange) error {
	inUse := layout.RangeSet{Limit: maxRanges}
	err := v.visitUsers(ctx, b.different, func(u coordinator.Use) {
		inUse.Add(u.Device)
		state.Damage = addDamage(state.Damage, api.DamageDifferent, u)
	})
	if err != nil {
		return err
	}
	state.Different += layout.Ranges(inUse.Take()).Bytes()
	state.Repaired += b.repaired.Bytes()
	state.Position = b.end
	return v.visitUsers(ctx, b.repaired, func(u coordinator.Use) {
		state.Damage = addDamage(state.Damage, api.DamageRepaired, u)
	})
}

// store records the state after a batch. At the end, it clears the read errors of each copy that has had none since
// the request.
func (v *verificationRun) store(ctx context.Context, b *checkedRange, state records.MirrorVerification, copies copyStates) error {
	finished := b.end >= copies.size
	if finished {
		state.Finished = time.Now().UTC()
	}
	return v.update(ctx, func(m *records.Mirror) error {
		if now := m.Verification; now == nil || !now.Requested.Equal(v.requested) || now.Position != b.begin {
			return errReplaced
		}
		m.Verification = &state
		for i := range m.Copies {
			c := &m.Copies[i]
			wasRead := slices.ContainsFunc(copies.inSync(), func(s copyState) bool { return s.Copy == gateName(c.ID()) })
			if finished && wasRead && c.LastReadError.Before(v.requested) {
				c.ReadErrors = 0
			}
		}
		return nil
	})
}
