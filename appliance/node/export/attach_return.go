package export

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// abortLimit bounds the wait for the sessions that ShutOutDetached ends. Their commands are aborted at
// once, but some may complete only when I/O has resumed.
const abortLimit = 2 * time.Second

// ShutOutDetached ends the access of the hosts that were detached while this node was absent. A detach
// does not wait for an absent node, so this must precede the node's first I/O after its return. It takes
// no change lock, whose holder may be waiting for that I/O, and admits no new host: the caller must have
// the reconciler run afterwards.
func (svc *Service) ShutOutDetached(ctx context.Context) error {
	known := svc.attachedRecords()
	if len(known) == 0 {
		return nil
	}
	reading, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	stored, err := svc.db.Targets(reading)
	if err != nil {
		return err
	}
	current := map[string]records.Target{}
	for _, r := range stored {
		current[r.Name] = r
	}
	var narrowed []string
	for t, r := range known {
		now, before := current[r.Name], len(r.Allow)
		r.Allow = slices.DeleteFunc(slices.Clone(r.Allow), func(name string) bool {
			return !now.Created.Equal(r.Created) || !slices.Contains(now.Allow, name)
		})
		if len(r.Allow) == before {
			continue
		}
		policy, _ := svc.table.accessPolicy(&r) // with an error it admits nobody
		err = errors.Join(err, svc.front.SetAccess(t.name, policy))
		t.narrowed.Store(true)
		narrowed = append(narrowed, t.name)
	}
	ending, cancel := context.WithTimeout(ctx, abortLimit)
	defer cancel()
	for _, name := range narrowed {
		_ = svc.front.DropForbidden(ending, name)
	}
	return err
}

// attachedRecords returns the targets that AttachImage has made, as this node serves them.
func (svc *Service) attachedRecords() map[*exportedTarget]records.Target {
	svc.table.mu.RLock()
	defer svc.table.mu.RUnlock()
	out := map[*exportedTarget]records.Target{}
	for name, t := range svc.table.targets {
		if isAttached(name) {
			out[t] = t.record
		}
	}
	return out
}
