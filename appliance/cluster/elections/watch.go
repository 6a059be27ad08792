package elections

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// electionState mirrors the keys under store.ElectionKeys.
type electionState struct {
	revision    int64
	sessions    map[string]Presence
	terms       map[string]termRecord
	successions map[string]Succession
	drains      map[string]DrainRecord
	holds       map[string]VolumeHold // by volume ID/reason
	mirrors     map[string]records.Mirror
}

type termRecord struct {
	Coordinator
	term int64
}

func newElectionState() *electionState {
	return &electionState{
		sessions: map[string]Presence{}, terms: map[string]termRecord{}, successions: map[string]Succession{},
		drains: map[string]DrainRecord{}, holds: map[string]VolumeHold{}, mirrors: map[string]records.Mirror{},
	}
}

// apply records the new value or the deletion of one key.
func (p *electionState) apply(kv *mvccpb.KeyValue, deleted bool) error {
	key := string(kv.Key)
	p.revision = max(p.revision, kv.ModRevision)
	if name, ok := strings.CutPrefix(key, store.SessionKeys); ok {
		return applyTo(p.sessions, name, kv, deleted, func(v Presence) Presence { v.Session = kv.CreateRevision; return v })
	}
	if name, ok := strings.CutPrefix(key, store.CoordinatorKeys); ok {
		return applyTo(p.terms, name, kv, deleted, func(c Coordinator) termRecord { return termRecord{c, kv.CreateRevision} })
	}
	if name, ok := strings.CutPrefix(key, store.SuccessionKeys); ok {
		return applyTo(p.successions, name, kv, deleted, func(v Succession) Succession { return v })
	}
	if name, ok := strings.CutPrefix(key, store.DrainKeys); ok {
		return applyTo(p.drains, name, kv, deleted, func(v DrainRecord) DrainRecord { return v })
	}
	if name, ok := strings.CutPrefix(key, store.HoldKeys); ok {
		return applyTo(p.holds, name, kv, deleted, func(v VolumeHold) VolumeHold { v.created = kv.CreateRevision; return v })
	}
	if name, ok := strings.CutPrefix(key, store.MirrorKeys); ok {
		return applyTo(p.mirrors, name, kv, deleted, func(m records.Mirror) records.Mirror {
			m.Revision = kv.ModRevision
			return m
		})
	}
	return nil
}

func applyTo[T, V any](into map[string]V, name string, kv *mvccpb.KeyValue, deleted bool, as func(T) V) error {
	if deleted {
		delete(into, name)
		return nil
	}
	r, err := store.Decode[T](kv)
	if err != nil {
		return err
	}
	into[name] = as(r.Value)
	return nil
}

// view returns an immutable copy of the state.
func (p *electionState) view() *View {
	v := &View{Revision: p.revision, Nodes: make(map[string]Presence, len(p.sessions)), Assignments: map[string]Assignment{}}
	v.Drains = maps.Clone(p.drains)
	v.Mirrors = maps.Clone(p.mirrors)
	count := map[string]int{}
	for _, assigned := range p.terms {
		count[assigned.Node]++
	}
	for name, node := range p.sessions {
		_, node.Draining = p.drains[name]
		node.Coordinates = count[name]
		v.Nodes[name] = node
		for volume := range node.Paths {
			v.Assignments[volume] = Assignment{Volume: volume}
		}
	}
	for volume, s := range p.successions {
		v.Assignments[volume] = Assignment{Volume: volume, Succession: s}
	}
	for volume, h := range p.terms {
		s := v.Assignments[volume]
		s.Volume, s.Coordinator, s.Term, s.Epoch = volume, &h.Coordinator, h.term, h.Epoch
		v.Assignments[volume] = s
	}
	p.copyHolds(v)
	return v
}

// View reads the present state.
func (c *Coordinators) View(ctx context.Context) (*View, error) {
	var p *electionState
	err := c.db.kv.Retry(ctx, func(ctx context.Context) (err error) {
		p, err = c.read(ctx)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("cluster: coordinators: %w", err)
	}
	return p.view(), nil
}

func (c *Coordinators) read(ctx context.Context) (*electionState, error) {
	resp, err := c.db.kv.Etcd.Get(ctx, store.ElectionKeys, clientv3.WithPrefix())
	if err != nil {
		return nil, store.Unavailable(err)
	}
	p := newElectionState()
	for _, kv := range resp.Kvs {
		if err := p.apply(kv, false); err != nil {
			return nil, err
		}
	}
	p.revision = resp.Header.Revision
	return p, nil
}

// Watch calls fn with the current state and again after each change, until ctx ends. It survives
// leader changes, compaction and outages of the database. Changes may be coalesced: if fn blocks it
// sees fewer states, but always the latest.
func (c *Coordinators) Watch(ctx context.Context, fn func(*View)) error {
	return c.watch(ctx, func(v *View) error { fn(v); return nil })
}

func (c *Coordinators) watch(ctx context.Context, fn func(*View) error) error {
	seen := int64(0)
	for {
		var p *electionState
		err := c.db.kv.Retry(ctx, func(ctx context.Context) (err error) {
			p, err = c.read(ctx)
			return err
		})
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			return fmt.Errorf("cluster: watch coordinators: %w", err)
		}
		if p.revision != seen {
			if err := fn(p.view()); err != nil {
				return err
			}
		}
		if err := c.follow(ctx, p, fn); err != nil {
			return err
		}
		seen = p.revision
		if clock.Sleep(ctx, store.RereadPause) != nil {
			return ctx.Err()
		}
	}
}

// follow applies changes until the watch ends for any reason. It returns only errors of fn.
func (c *Coordinators) follow(ctx context.Context, p *electionState, fn func(*View) error) error {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), store.RereadEvery)
	defer cancel()
	changes := c.db.kv.Etcd.Watch(ctx, store.ElectionKeys, clientv3.WithPrefix(), clientv3.WithRev(p.revision+1))
	for resp := range changes {
		changed, err := p.applyEvents(&resp)
		for more := true; more && err == nil; {
			select {
			case resp, more = <-changes:
				if more {
					var also bool
					also, err = p.applyEvents(&resp)
					changed = changed || also
				}
			default:
				more = false
			}
		}
		if changed {
			if err := fn(p.view()); err != nil {
				return err
			}
		}
		if err != nil {
			c.log.Debug("coordinators: watch begins again", "reason", err)
			return nil
		}
	}
	return nil
}

func (p *electionState) applyEvents(resp *clientv3.WatchResponse) (changed bool, err error) {
	if err := resp.Err(); err != nil {
		return false, err
	}
	for _, e := range resp.Events {
		if err := p.apply(e.Kv, e.Type == mvccpb.Event_DELETE); err != nil {
			return changed, err
		}
		changed = true
	}
	return changed, nil
}
