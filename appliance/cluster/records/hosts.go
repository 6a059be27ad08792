package records

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// HostKind distinguishes hosts from host groups. Its values are stored, and appear in messages.
type HostKind string

// The values of HostKind.
const (
	KindHost  HostKind = "host"
	KindGroup HostKind = "host-group"
)

// TargetPrefix begins the names of the targets of this kind.
func (k HostKind) TargetPrefix() string {
	if k == KindGroup {
		return "iqn.2026-01.lunar.group:"
	}
	return "iqn.2026-01.lunar.host:"
}

// IsHostTarget reports whether a target was created for a host or a host group, possibly in another cluster.
func IsHostTarget(name string) bool {
	return strings.HasPrefix(name, KindHost.TargetPrefix()) || strings.HasPrefix(name, KindGroup.TargetPrefix())
}

// HostEntry is a host or a host group. Its disks are the LUNs of its target.
type HostEntry struct {
	Kind    HostKind `json:"kind"`
	Name    string   `json:"name"`
	Members []string `json:"members"`        // a host's initiators or a group's hosts, sorted
	Target  string   `json:"target"`         // created with the first disk
	CHAP    *CHAP    `json:"chap,omitempty"` // sealed for Target
}

// String returns a text such as "host-group pve".
func (e *HostEntry) String() string { return string(e.Kind) + " " + e.Name }

// HostDirectory has all hosts and host groups. It is one record, so one revision guards the rule that an initiator
// belongs to one host, and a host to one group. Logins never read it: they follow the targets' records.
type HostDirectory struct {
	Entries map[string]*HostEntry `json:"entries"` // by HostEntry.String
}

// Find returns an entry, or nil.
func (d *HostDirectory) Find(kind HostKind, name string) *HostEntry {
	return d.Entries[string(kind)+" "+strings.ToLower(name)]
}

// All returns the entries of a kind, ordered by name.
func (d *HostDirectory) All(kind HostKind) (out []*HostEntry) {
	for _, e := range d.Entries {
		if e.Kind == kind {
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(a, b *HostEntry) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Containing returns the host of an initiator or the group of a host, or nil.
func (d *HostDirectory) Containing(kind HostKind, member string) *HostEntry {
	for _, e := range d.Entries {
		if e.Kind == kind && slices.Contains(e.Members, member) {
			return e
		}
	}
	return nil
}

// OwnerOf returns the entry that has a target, or nil.
func (d *HostDirectory) OwnerOf(target string) *HostEntry {
	for _, e := range d.Entries {
		if e.Target == target {
			return e
		}
	}
	return nil
}

// Initiators returns the sorted initiators that may log in to an entry's target.
func (d *HostDirectory) Initiators(e *HostEntry) (out []string) {
	if e.Kind == KindHost {
		return slices.Clone(e.Members)
	}
	for _, name := range e.Members {
		if h := d.Find(KindHost, name); h != nil {
			out = append(out, h.Members...)
		}
	}
	slices.Sort(out)
	return out
}

func (d *HostDirectory) setAccess(t *Target, e *HostEntry) {
	t.ManagedBy = e.String()
	t.Restricted = true
	t.Allow = d.Initiators(e)
	t.CHAP = e.CHAP
}

// HostDirectory reads the hosts and host groups.
func (c *Catalog) HostDirectory(ctx context.Context) (*HostDirectory, error) {
	r, err := c.hostRecord(ctx)
	return &r.Value, err
}

func (c *Catalog) hostRecord(ctx context.Context) (store.Record[HostDirectory], error) {
	r, err := store.GetOrEmpty[HostDirectory](ctx, c.kv, store.HostsKey)
	if err != nil {
		return r, fmt.Errorf("cluster: hosts: %w", err)
	}
	if r.Value.Entries == nil {
		r.Value.Entries = map[string]*HostEntry{}
	}
	return r, nil
}

// HostChange is a transaction over the directory and the targets that follow from it.
type HostChange struct {
	*HostDirectory
	Written []Target // a deleted target appears with an empty allow list

	targets []*store.Record[Target]
	deleted []Target
	guards  []clientv3.Cmp
	ops     []clientv3.Op
}

// Target returns a copy of a stored target, and makes the transaction conditional on it. The revision of a missing
// target is 0.
func (x *HostChange) Target(name string) store.Record[Target] {
	r := store.Record[Target]{Key: store.TargetKeys + name, Value: Target{Name: name, Created: time.Now().UTC()}}
	if i, found := store.Search(x.targets, r.Key); found {
		r = *x.targets[i]
		r.Value = cloneTarget(r.Value)
	}
	x.guards = append(x.guards, r.Unchanged())
	return r
}

// WriteTarget gives an entry's target the entry's access rules. A missing target is created only with create.
func (x *HostChange) WriteTarget(e *HostEntry, create bool) error {
	r := x.Target(e.Target)
	if r.Revision == 0 && !create {
		return nil
	}
	x.setAccess(&r.Value, e)
	op, err := r.PutOp()
	x.ops = append(x.ops, op)
	x.Written = append(x.Written, r.Value)
	return err
}

// Delete removes an entry and its target.
func (x *HostChange) Delete(e *HostEntry) {
	delete(x.Entries, e.String())
	x.deleted = append(x.deleted, x.Target(e.Target).Value)
	x.ops = append(x.ops, clientv3.OpDelete(store.TargetKeys+e.Target))
	x.Written = append(x.Written, Target{Name: e.Target, Restricted: true})
}

// ChangeHosts commits what change does, and returns HostChange.Written. change may run several times.
func (c *Catalog) ChangeHosts(ctx context.Context, change func(*HostChange) error) (written []Target, err error) {
	err = store.RetryOnConflict(func() (bool, error) {
		r, err := c.hostRecord(ctx)
		if err != nil {
			return false, err
		}
		x := &HostChange{HostDirectory: &r.Value}
		if x.targets, _, err = c.targets.Shared(ctx, c.kv); err != nil {
			return false, err
		}
		if err := change(x); err != nil {
			return false, err
		}
		for i := range x.deleted { // a restore brings the target back
			ops, err := c.rememberDeletedOps(ctx, &x.deleted[i])
			if err != nil {
				return false, err
			}
			x.ops = append(x.ops, ops...)
		}
		op := clientv3.OpDelete(r.Key)
		if len(x.Entries) > 0 {
			if op, err = r.PutOp(); err != nil {
				return false, err
			}
		}
		written = x.Written
		return c.kv.Commit(ctx, append(x.guards, r.Unchanged()), append(x.ops, op)...)
	})
	return written, err
}

// followOwner gives a restored target the current rules of its host or group, if this cluster has that entry.
// Otherwise a backup would readmit a host that was removed since. It returns the conditions for storing the target.
func (c *Catalog) followOwner(ctx context.Context, before, t *Target) ([]clientv3.Cmp, error) {
	if !IsHostTarget(t.Name) || len(t.LUNs) < len(before.LUNs) { // releasing disks changes no access
		return nil, nil
	}
	r, err := c.hostRecord(ctx)
	if err != nil {
		return nil, err
	}
	if e := r.Value.OwnerOf(t.Name); e != nil {
		r.Value.setAccess(t, e)
	}
	return []clientv3.Cmp{r.Unchanged()}, nil
}
