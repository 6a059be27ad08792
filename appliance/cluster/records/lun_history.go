package records

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxDeletedTargets bounds the deleted targets whose LUN numbers are remembered. The oldest is forgotten first.
const MaxDeletedTargets = 1024

// MaxReused bounds Target.Reused. The oldest entry is forgotten first.
const MaxReused = 2 * MaxLUNs

// UsedNumber is a LUN number with the last disk that had it. The number is retired while no LUN has it.
//
// Hosts address a disk by its number, and log in again by themselves. If a retired number went to another disk, their
// writes for the old disk would reach the new one.
type UsedNumber struct {
	Number uint16 `json:"number"`
	NAA    string `json:"naa,omitempty"` // empty: unknown
}

// RetiredError refuses to give a retired number to another disk.
type RetiredError struct {
	UsedNumber

	Exhausted bool // no number was asked for, and this one has been retired longest
}

// Error implements error.
func (e *RetiredError) Error() string { return fmt.Sprintf("LUN %d is retired", e.Number) }

// numberHistory has at most one entry for each number, in the order of their last use.
type numberHistory []UsedNumber

func (h numberHistory) find(number uint16) (UsedNumber, bool) {
	if i := slices.IndexFunc(h, func(u UsedNumber) bool { return u.Number == number }); i >= 0 {
		return h[i], true
	}
	return UsedNumber{}, false
}

func (h numberHistory) without(number uint16) numberHistory {
	return slices.DeleteFunc(slices.Clone(h), func(u UsedNumber) bool { return u.Number == number })
}

func (h numberHistory) with(l LUN) numberHistory {
	return append(h.without(l.Number), UsedNumber{l.Number, l.NAA})
}

// UsedNumbers returns the numbers that are mapped or retired, in the order of their last use.
//
// A LUN that History lacks was numbered by release 0.8 or by another cluster. Any lower number may have had a disk
// there, so it counts as retired.
func (t *Target) UsedNumbers() []UsedNumber {
	used, highest := numberHistory(slices.Clone(t.History)), uint16(0)
	for _, l := range t.LUNs {
		if last, _ := used.find(l.Number); last.NAA != l.NAA {
			used, highest = used.with(l), l.Number
		}
	}
	var unknown []UsedNumber
	for number := range highest {
		unknown = append(unknown, UsedNumber{Number: number})
	}
	for _, number := range t.Released {
		unknown = append(unknown, UsedNumber{Number: number})
	}
	return used.withOlder(unknown)
}

// withOlder adds the entries for the numbers that h lacks.
func (h numberHistory) withOlder(older []UsedNumber) numberHistory {
	var known [MaxLUNs]bool
	for _, u := range h {
		known[u.Number%MaxLUNs] = true
	}
	var added numberHistory
	for _, u := range older {
		if u.Number < MaxLUNs && !known[u.Number] {
			known[u.Number] = true
			added = append(added, u)
		}
	}
	return append(added, h...)
}

func (t *Target) setHistory(h numberHistory) {
	t.History = h
	t.Released = nil
	for _, u := range h {
		t.Released = append(t.Released, u.Number)
	}
	slices.Sort(t.Released)
}

// noteReuse adds to Reused the entries of more, and the disks of the history before whose numbers other disks have now.
// It drops the disks that have their numbers again.
func (t *Target) noteReuse(before numberHistory, more []UsedNumber) {
	all := slices.Concat(t.Reused, more)
	for _, l := range t.LUNs {
		if last, used := before.find(l.Number); used {
			all = append(all, last)
		}
	}
	t.Reused = nil
	for _, u := range all {
		if l, _ := t.LUN(u.Number); u.NAA != "" && u.NAA != l.NAA && !slices.Contains(t.Reused, u) {
			t.Reused = append(t.Reused, u)
		}
	}
	t.Reused = t.Reused[max(0, len(t.Reused)-MaxReused):]
}

// chooseNumber returns the number for a new LUN of a disk. If wanted is negative, that is the disk's previous number,
// or else the lowest that was never used. History must be complete.
func (t *Target) chooseNumber(naa string, wanted int, reuse bool) (int, error) {
	retired := numberHistory(slices.DeleteFunc(slices.Clone(t.History), func(u UsedNumber) bool {
		_, mapped := t.LUN(u.Number)
		return mapped
	}))
	if wanted >= 0 {
		if last, ok := retired.find(uint16(wanted)); ok && last.NAA != naa && !reuse {
			return 0, &RetiredError{UsedNumber: last}
		}
		return wanted, nil
	}
	for _, u := range slices.Backward(retired) {
		if u.NAA == naa {
			return int(u.Number), nil
		}
	}
	for number := range uint16(MaxLUNs) {
		if _, used := numberHistory(t.History).find(number); !used {
			return int(number), nil
		}
	}
	switch {
	case len(retired) == 0:
		return MaxLUNs, nil // insert refuses it
	case reuse:
		return int(retired[0].Number), nil
	}
	return 0, &RetiredError{UsedNumber: retired[0], Exhausted: true}
}

// deletedTarget is what remains of a target, for a later one of the same name.
type deletedTarget struct {
	History []UsedNumber `json:"history"`
}

// completeHistory makes t.History complete. A target without a history inherits that of a deleted target of its name.
// The transaction that stores t must include forgetDeletedOp.
func (c *Catalog) completeHistory(ctx context.Context, t *Target) error {
	if len(t.History) == 0 {
		r, err := store.GetOrEmpty[deletedTarget](ctx, c.kv, store.DeletedTargetKeys+t.Name)
		if err != nil {
			return err
		}
		t.History = r.Value.History
	}
	t.setHistory(t.UsedNumbers())
	return nil
}

func forgetDeletedOp(name string) clientv3.Op {
	return clientv3.OpDelete(store.DeletedTargetKeys + name)
}

// UsedNumbers returns the UsedNumbers of the target of that name, even if it is deleted.
func (c *Catalog) UsedNumbers(ctx context.Context, name string) ([]UsedNumber, error) {
	t, err := c.Target(ctx, name)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	}
	t.Name = name
	err = c.completeHistory(ctx, &t)
	return t.History, err
}

// rememberDeletedOps returns the operations that keep a target's history beyond its deletion.
func (c *Catalog) rememberDeletedOps(ctx context.Context, t *Target) ([]clientv3.Op, error) {
	if err := c.completeHistory(ctx, t); err != nil || len(t.History) == 0 {
		return nil, err
	}
	key := store.DeletedTargetKeys + t.Name
	put, err := store.PutOp(key, deletedTarget{t.History})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	all, err := c.kv.Etcd.Get(ctx, store.DeletedTargetKeys, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, store.Unavailable(err)
	}
	var others []store.Record[struct{}]
	for _, kv := range all.Kvs {
		if string(kv.Key) != key {
			others = append(others, store.Record[struct{}]{Key: string(kv.Key), Revision: kv.ModRevision})
		}
	}
	slices.SortFunc(others, func(a, b store.Record[struct{}]) int { return cmp.Compare(a.Revision, b.Revision) })
	ops := []clientv3.Op{put}
	for _, r := range others[:max(0, len(others)+1-MaxDeletedTargets)] {
		ops = append(ops, clientv3.OpDelete(r.Key))
	}
	return ops, nil
}

// DeletedTargets returns the used numbers of the deleted targets, by name.
func (c *Catalog) DeletedTargets(ctx context.Context) (map[string][]UsedNumber, error) {
	all, _, err := store.List[deletedTarget](ctx, c.kv, store.DeletedTargetKeys)
	if err != nil {
		return nil, fmt.Errorf("cluster: list deleted targets: %w", err)
	}
	out := map[string][]UsedNumber{}
	for _, r := range all {
		out[strings.TrimPrefix(r.Key, store.DeletedTargetKeys)] = r.Value.History
	}
	return out, nil
}

// RetireNumbers adds the numbers that a target of that name has used in another database. The target need not exist.
// A number that it has used in this database keeps its disk.
func (c *Catalog) RetireNumbers(ctx context.Context, name string, used []UsedNumber) error {
	err := store.RetryOnConflict(func() (bool, error) {
		r, err := store.Get[Target](ctx, c.kv, store.TargetKeys+name)
		exists := err == nil
		if !exists && !errors.Is(err, store.ErrNotFound) {
			return false, err
		}
		t := &r.Value
		t.Name = name
		if err := c.completeHistory(ctx, t); err != nil {
			return false, err
		}
		t.setHistory(numberHistory(t.History).withOlder(used))
		if exists {
			op, err := r.PutOp()
			if err != nil {
				return false, err
			}
			return c.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, op, forgetDeletedOp(name))
		}
		ops, err := c.rememberDeletedOps(ctx, t)
		if err != nil {
			return false, err
		}
		return c.kv.Commit(ctx, []clientv3.Cmp{store.Absent(store.TargetKeys + name)}, ops...)
	})
	if err != nil {
		return fmt.Errorf("cluster: retire LUN numbers of target %s: %w", name, err)
	}
	return nil
}

// NewLUN is a LUN that Map has added.
type NewLUN struct {
	LUN

	previous []UsedNumber // the entry of its number before, if there was one
}

// UndoMap removes a new LUN that could not be served, without retiring its number.
func (c *Catalog) UndoMap(ctx context.Context, name string, added NewLUN) error {
	_, err := store.Update(ctx, c.kv, store.TargetKeys+name, func(t *Target) ([]clientv3.Cmp, error) {
		if i := slices.Index(t.LUNs, added.LUN); i >= 0 {
			t.setHistory(numberHistory(t.UsedNumbers()).without(added.Number).withOlder(added.previous))
			t.LUNs = slices.Delete(t.LUNs, i, i+1)
		}
		return nil, nil
	})
	if err != nil {
		return fmt.Errorf("cluster: unmap in target %s: %w", name, err)
	}
	return nil
}

// addLUN gives lun a number, as Map describes, and adds it to t.
func (c *Catalog) addLUN(ctx context.Context, t *Target, lun LUN, number int, reuse bool) (NewLUN, error) {
	if err := c.completeHistory(ctx, t); err != nil {
		return NewLUN{}, err
	}
	number, err := t.chooseNumber(lun.NAA, number, reuse)
	if err != nil {
		return NewLUN{}, err
	}
	if lun.Number, err = t.insert(lun, number); err != nil {
		return NewLUN{}, err
	}
	added, history := NewLUN{LUN: lun}, numberHistory(t.History)
	if last, used := history.find(lun.Number); used {
		added.previous = []UsedNumber{last}
	}
	t.noteReuse(history, nil)
	t.setHistory(history.with(lun))
	return added, nil
}
