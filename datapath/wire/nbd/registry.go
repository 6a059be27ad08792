package nbd

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"lunar/datapath/protocol"
)

// setRegistry tracks each node's sets of streams to each image, so that a newer set is not
// served before the operations of the older ones have ended.
type setRegistry struct {
	mu   sync.Mutex // guards what follows
	sets map[setKey]*nodeSets
}

// SetMember is a stream of an upgraded connection.
type SetMember interface {
	// Supersede cancels the member's operations and refuses further requests. It does not block.
	Supersede()
	// Idle is closed after the last operation.
	Idle() <-chan struct{}
}

type setKey struct {
	volume string
	image  protocol.ImageID
	node   protocol.NodeID
}

// nodeSets holds a node's newest set for an image and the remaining members of older ones.
type nodeSets struct {
	name  Name
	conns []SetMember
	old   []SetMember
}

// older reports whether m's set supersedes n's. Incarnations are not compared: Options.Open refuses
// an outdated one.
func (n Name) older(m Name) bool {
	if n.Epoch != m.Epoch {
		return n.Epoch < m.Epoch
	}
	return n.Incarnation == m.Incarnation && n.Set < m.Set
}

func (n Name) sameSet(m Name) bool {
	return n.Epoch == m.Epoch && n.Incarnation == m.Incarnation && n.Set == m.Set
}

// admit registers a node's stream and waits until no operation of an older set runs. Every
// admit needs a remove, even after an error.
func (r *setRegistry) admit(ctx context.Context, name Name, c SetMember) error {
	old, err := r.add(name, c)
	if err != nil {
		return err
	}
	for _, o := range old {
		o.Supersede()
	}
	for _, o := range old {
		select {
		case <-o.Idle():
		case <-ctx.Done():
			return fmt.Errorf("nbd: an earlier operation of the node has not ended yet: %w", ctx.Err())
		}
	}
	return nil
}

func (r *setRegistry) add(name Name, c SetMember) (old []SetMember, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := setKey{name.Volume, name.Image, name.Node}
	m := r.sets[key]
	switch {
	case m == nil:
		if r.sets == nil {
			r.sets = map[setKey]*nodeSets{}
		}
		m = &nodeSets{name: name}
		r.sets[key] = m
	case name.older(m.name):
		return nil, fmt.Errorf("nbd: a younger set of connections is there, number %d: %w", m.name.Set, protocol.ErrStale)
	case !name.sameSet(m.name):
		m.old = append(m.old, m.conns...)
		m.name, m.conns = name, nil
	}
	m.conns = append(m.conns, c)
	return slices.Clone(m.old), nil
}

// remove unregisters a stream whose operations have all ended.
func (r *setRegistry) remove(name Name, c SetMember) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := setKey{name.Volume, name.Image, name.Node}
	m := r.sets[key]
	if m == nil {
		return
	}
	is := func(o SetMember) bool { return o == c }
	m.conns, m.old = slices.DeleteFunc(m.conns, is), slices.DeleteFunc(m.old, is)
	if len(m.conns)+len(m.old) == 0 {
		delete(r.sets, key)
	}
}

func (r *setRegistry) end(ctx context.Context, volume, node string) error {
	r.mu.Lock()
	var all []SetMember
	for key, m := range r.sets {
		if key.volume == volume && string(key.node) == node {
			all = append(append(all, m.conns...), m.old...)
		}
	}
	r.mu.Unlock()
	for _, c := range all {
		c.Supersede()
	}
	for _, c := range all {
		select {
		case <-c.Idle():
		case <-ctx.Done():
			return fmt.Errorf("nbd: operations of %s have not ended yet: %w", node, ctx.Err())
		}
	}
	return nil
}
