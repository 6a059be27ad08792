package mirror

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"lunar/appliance/cluster/records"
	"lunar/datapath/gate"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// ownReads permits the data path to read this node's copy beside md, under rule 15 of package gate.
type ownReads struct {
	cancel atomic.Pointer[context.CancelFunc] // of the last permit
	busy   atomic.Bool                        // the disk is being opened, read or closed
	lent   records.CopyID                     // that disk; guarded by the keeper's turn
}

// revoke ends the permit. No read of the disk is answered after it has returned.
func (r *ownReads) revoke() {
	if cancel := r.cancel.Load(); cancel != nil {
		(*cancel)()
	}
}

// permitOwnReads grants or revokes the permit, as the array's state requires. The caller holds the turn.
func (k *Keeper) permitOwnReads(t *term, m *records.Mirror) {
	reads, disk := &k.ownReads, k.servedCopy(m)
	if reads.busy.Load() || disk == nil {
		if !t.isCopyReadable(reads.lent) {
			reads.revoke()
		}
		return
	}
	// The permit exists before the gate is asked. So a drop either shows in the gate's state, or revokes this permit.
	permit, cancel := context.WithCancel(disk.ctx)
	reads.cancel.Store(&cancel)
	reads.lent = disk.id
	if !t.isCopyReadable(disk.id) {
		cancel()
		return
	}
	reads.busy.Store(true)
	stopWatching := context.AfterFunc(t.gates.over, cancel)
	go func() { // a hung disk can block the opening and the closing
		defer reads.busy.Store(false)
		defer stopWatching()
		if err := k.lendDisk(permit, disk); err != nil && permit.Err() == nil {
			k.log.Warn("reads of the mirror are slower, because they cannot bypass md", "error", err)
			<-permit.Done()
		}
	}()
}

func (t *term) isCopyReadable(id records.CopyID) bool {
	own, _ := statusOf(t.gates.status(), id)
	array, err := t.array.Status()
	return err == nil && isReadable(own, array) && t.gates.over.Err() == nil
}

// isReadable reports whether the copy behind a gate has every acknowledged write, and no sector that md would hide.
func isReadable(g gate.Status, array md.Status) bool {
	inSync := slices.ContainsFunc(array.Members, func(m md.Member) bool {
		return m.Path == g.Leg && m.State == md.InSync
	})
	damaged := slices.ContainsFunc(array.Members, func(m md.Member) bool { return len(m.BadBlocks) > 0 })
	return g.State == machine.Working && g.Covered && inSync && !damaged
}

func (k *Keeper) lendDisk(permit context.Context, disk *servedDisk) error {
	dev, err := disk.open()
	if err != nil {
		return err
	}
	return errors.Join(k.hooks.ReadFromCopy(permit, dev), dev.Close())
}
