package export

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/iscsi"
)

// abortLimit bounds the wait for the sessions that ShutOutDetached ends. Their commands are aborted at
// once, but some may complete only when I/O has resumed.
const abortLimit = 2 * time.Second

// ShutOutDetached ends the access of the hosts that were detached while this node was absent. A detach
// does not wait for an absent node, so this must precede the node's first I/O after its return. It takes
// no change lock, whose holder may be waiting for that I/O, and admits no new host: the caller must have
// the reconciler run afterwards.
func (svc *Service) ShutOutDetached(ctx context.Context) error {
	reading, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	stored, err := svc.deps.DB.SharedTargets(reading)
	if err != nil {
		return err
	}
	ceiling := make(map[string]*records.Target, len(stored))
	accounts := map[string]*iscsi.Credentials{}
	for _, r := range stored {
		ceiling[r.Name] = r
		if r.CHAP != nil && r.CHAP.EndsSessions() {
			accounts[r.Name], _ = svc.deps.Exports.credentials(r) // the reconciler reports a secret that does not open
		}
	}
	narrowed, err := svc.deps.Exports.Gate.lower(ceiling, accounts)
	ending, cancel := context.WithTimeout(ctx, abortLimit)
	defer cancel()
	for _, name := range narrowed {
		_ = svc.deps.Front.DropForbidden(ending, name)
	}
	return err
}

// AccessGate sets the login policies of all targets. From a node's return until the reconciler's next
// pass, it keeps the targets to the hosts and accounts that they had at the return: the holder of
// the change lock may still apply records that it has read before.
type AccessGate struct {
	front     *iscsi.Server
	directory *unitDirectory

	mu       sync.Mutex                    // guards what follows, and orders the changes of policies
	ceiling  map[string]*records.Target    // by target; nil: none
	accounts map[string]*iscsi.Credentials // of the ceiling's targets that end sessions with other credentials
	policies map[string]*iscsi.Policy      // in force
	narrowed map[string]bool               // the policy in force admits fewer hosts than the target's record
}

func newAccessGate(front *iscsi.Server, directory *unitDirectory) *AccessGate {
	return &AccessGate{
		front: front, directory: directory, policies: map[string]*iscsi.Policy{}, narrowed: map[string]bool{},
	}
}

// Lift ends the ceiling. The caller holds the change lock, and reads and applies all targets next.
func (g *AccessGate) Lift() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ceiling = nil
	g.accounts = nil
}

// add offers a new target under the policy p.
func (g *AccessGate) add(e iscsi.Export, p *iscsi.Policy) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	e.Access = g.record(e.Name, p)
	return g.front.AddTarget(e)
}

// set changes a target's policy.
func (g *AccessGate) set(name string, p *iscsi.Policy) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.front.SetAccess(name, g.record(name, p))
}

// forget follows the removal of a target.
func (g *AccessGate) forget(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.directory.setPolicy(name, nil)
	delete(g.policies, name)
	delete(g.narrowed, name)
}

func (g *AccessGate) isNarrowed(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.narrowed[name]
}

func (g *AccessGate) narrowedTargets() map[string]bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.narrowed)
}

// lower sets the ceiling, and returns the targets that have lost a host by it.
func (g *AccessGate) lower(
	ceiling map[string]*records.Target, accounts map[string]*iscsi.Credentials,
) (narrowed []string, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ceiling = ceiling
	g.accounts = accounts
	for name, p := range g.policies {
		if g.limit(name, p) != p {
			err = errors.Join(err, g.front.SetAccess(name, g.record(name, p)))
			narrowed = append(narrowed, name)
		}
	}
	return narrowed, err
}

// record notes what is left of p under the ceiling, and returns it. The caller holds mu.
func (g *AccessGate) record(name string, p *iscsi.Policy) *iscsi.Policy {
	left := g.limit(name, p)
	g.policies[name] = left
	delete(g.narrowed, name)
	if left != p {
		g.narrowed[name] = true
	}
	g.directory.setPolicy(name, left)
	return left
}

// limit returns p itself if the ceiling takes nothing from it. The caller holds mu.
func (g *AccessGate) limit(name string, p *iscsi.Policy) *iscsi.Policy {
	p = g.limitHosts(name, p)
	c := g.accounts[name]
	if c == nil || !p.KeepSessions && p.CHAP != nil && p.CHAP.User == c.User && bytes.Equal(p.CHAP.Secret, c.Secret) {
		return p
	}
	left := *p
	left.CHAP = c
	left.KeepSessions = false
	return &left
}

// limitHosts is limit for the allow list.
func (g *AccessGate) limitHosts(name string, p *iscsi.Policy) *iscsi.Policy {
	if g.ceiling == nil {
		return p
	}
	r := g.ceiling[name]
	if r == nil {
		r = &records.Target{Restricted: true}
	}
	open := p.Initiators == nil
	if !r.Restricted || !open && len(p.Bound) == 0 && slices.Equal(p.Initiators, r.Allow) {
		return p
	}
	most := allowList(r)
	left := *p
	if open {
		left.Initiators = most.Initiators
		return &left
	}
	left.Initiators = slices.DeleteFunc(slices.Clone(p.Initiators), func(i string) bool { return !most.Allows(i) })
	left.Bound = slices.DeleteFunc(slices.Clone(p.Bound), func(b iscsi.BoundInitiator) bool {
		return !slices.Contains(most.Bound, b)
	})
	if len(left.Initiators) == len(p.Initiators) && len(left.Bound) == len(p.Bound) {
		return p
	}
	return &left
}
