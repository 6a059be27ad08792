package replica

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/internal/clock"
)

// guestGroupBase is added to the target port group IDs at the site that has not made the replica. Linux keeps one
// ALUA state for each pair of a device's identity and a group ID, so the sites must not share IDs.
const guestGroupBase = 0x4000

// accessPoll is the interval at which a start or a failover looks whether the LUNs are open.
const accessPoll = 50 * time.Millisecond

// hostGuard tells this node's exports what hosts may do with the images of replicas. roles/access.go has the policy.
type hostGuard struct {
	svc     *Service
	reading chan struct{} // is held while the records are read, so that older records never replace newer ones

	mu       sync.Mutex                 // guards the rest; it is taken before the locks of the exports
	replicas map[string]*guardedReplica // by ID; nil before the first read
	rules    []export.SiteRule          // as last published
}

type guardedReplica struct {
	record   *records.Replica // is replaced, never changed
	contact  roles.Contact
	departed []string // sorted: initiators of unbroken sessions that have logged in at the new primary; is replaced
}

// asks reports whether this node needs the other site's answers.
func (guarded *guardedReplica) asks() bool {
	r := engineRecord(guarded.record)
	return r.InCharge() || guarded.contact.Access(r, time.Now()) == api.ReplicaUnbroken
}

func newHostGuard(svc *Service) *hostGuard {
	return &hostGuard{svc: svc, reading: make(chan struct{}, 1)}
}

// RefreshAccess reads the replicas, and puts their rules for hosts in force. A node calls it before it opens its
// portals, and between reading a target and serving it: a failover stores its role before it makes the targets.
func (svc *Service) RefreshAccess(ctx context.Context) error {
	if svc.deps.Witness {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	_, err := svc.guard.refresh(ctx)
	return err
}

// refresh returns the records that it has read.
func (g *hostGuard) refresh(ctx context.Context) ([]records.Replica, error) {
	select {
	case g.reading <- struct{}{}:
		defer func() { <-g.reading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	all, err := g.svc.deps.Store.List(ctx)
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	known := g.replicas
	g.replicas = map[string]*guardedReplica{}
	for i := range all {
		r := &all[i]
		guarded := known[r.ID]
		if guarded == nil {
			guarded = &guardedReplica{contact: roles.NewContact(engineRecord(r), known == nil, time.Now())}
		}
		guarded.record = r
		g.replicas[r.ID] = guarded
	}
	g.publish()
	return all, nil
}

// publish gives the exports the rules that hold now, if they have changed. It needs mu.
func (g *hostGuard) publish() {
	var rules []export.SiteRule
	for _, id := range slices.Sorted(maps.Keys(g.replicas)) {
		guarded, now := g.replicas[id], time.Now()
		r, record := guarded.record, g.svc.placedRecord(guarded.record)
		guarded.contact.Observe(record, r.Strict && g.svc.hasLostDisk(r), now)
		access := guarded.contact.Access(record, now)
		rule := siteRule(r, access)
		if access == api.ReplicaUnbroken {
			rule.Unbroken.Before, rule.Unbroken.Except = guarded.contact.OvertakenAt(), guarded.departed
		} else {
			guarded.departed = nil
		}
		if access == api.ReplicaPreferred && !guarded.contact.Outranks(record, now) {
			rule.Paths = export.PathsOptimized
		}
		if access != "" || r.OwnPortGroups {
			rules = append(rules, rule)
		}
	}
	if !reflect.DeepEqual(rules, g.rules) {
		g.rules = rules
		g.svc.deps.Exports.SetSiteRules(rules)
	}
}

var pathsByAccess = map[api.ReplicaAccess]export.SitePaths{
	api.ReplicaUnconfirmed: export.PathsDemoted,
	api.ReplicaPreferred:   export.PathsPreferred,
	api.ReplicaUnbroken:    export.PathsUnbroken,
	api.ReplicaTakingOver:  export.PathsDelayed,
	api.ReplicaAsking:      export.PathsClosed,
	api.ReplicaWaiting:     export.PathsClosed,
	api.ReplicaClosed:      export.PathsClosed,
}

func siteRule(r *records.Replica, access api.ReplicaAccess) export.SiteRule {
	rule := export.SiteRule{
		VolumeID: r.VolumeID, Areas: areasOf(r), Except: points.TestFolder, Paths: pathsByAccess[access],
	}
	if rule.Paths != export.PathsNormal {
		rule.Reason = jobObject(r) + ": " + accessNote(r, access)
	}
	if r.OwnPortGroups {
		rule.GroupBase = guestGroupBase
	}
	return rule
}

// hasLostDisk reports whether no node coordinates the replica's volume, and this node could not do so either.
// On a node without a path, that is also so for a moment during a change of the coordinator.
func (svc *Service) hasLostDisk(r *records.Replica) bool {
	v := svc.deps.Volumes.ByID(r.VolumeID)
	if v == nil {
		return true
	}
	att, release := v.TryBorrow()
	release()
	return (att == nil || v.PathLost.Load()) && slices.Contains([]string{"", svc.deps.Node}, svc.coordinator(r))
}

// accessOf returns what this node offers to the hosts of a replica.
func (g *hostGuard) accessOf(r *records.Replica) api.ReplicaAccess {
	g.mu.Lock()
	defer g.mu.Unlock()
	guarded := g.replicas[r.ID]
	if guarded == nil {
		return ""
	}
	return guarded.contact.Access(g.svc.placedRecord(guarded.record), time.Now())
}

// run keeps the rules current, and has each site asked, until ctx ends.
func (g *hostGuard) run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	askers := map[string]context.CancelFunc{} // by site
	for {
		sites := g.tick()
		for name := range sites {
			if askers[name] == nil {
				asking, cancel := context.WithCancel(ctx)
				askers[name] = cancel
				tasks.Go(func() { (&siteAsker{guard: g, site: name}).run(asking) })
			}
		}
		for name, cancel := range askers {
			if !sites[name] {
				cancel()
				delete(askers, name)
			}
		}
		if clock.Sleep(ctx, superviseEvery) != nil {
			return
		}
	}
}

// tick lets time take effect, and returns the sites of the replicas that this node asks about.
func (g *hostGuard) tick() (sites map[string]bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.publish()
	sites = map[string]bool{}
	for _, guarded := range g.replicas {
		if guarded.asks() {
			sites[guarded.record.Site] = true
		}
	}
	return sites
}

// AwaitStandbys returns when a node that starts has asked the other sites, for a bounded time. Run must be running.
// The node accepts logins only afterwards, since every initiator waits for a login, and not all wait for a LUN.
func (svc *Service) AwaitStandbys(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*roles.AskLimit+roles.AskEvery)
	defer cancel()
	_ = svc.guard.awaitNone(ctx, func(_ string, access api.ReplicaAccess) bool { return access == api.ReplicaAsking })
}

// awaitNone returns when no replica's access is pending, and the rules say so.
func (g *hostGuard) awaitNone(ctx context.Context, pending func(id string, access api.ReplicaAccess) bool) error {
	for {
		waits := false
		g.mu.Lock()
		for id, guarded := range g.replicas {
			waits = waits || pending(id, guarded.contact.Access(g.svc.placedRecord(guarded.record), time.Now()))
		}
		if !waits {
			g.publish()
		}
		g.mu.Unlock()
		if !waits {
			return nil
		}
		if err := clock.Sleep(ctx, accessPoll); err != nil {
			return err
		}
	}
}

// awaitTakeover returns when this node serves the LUNs of a replica that has just failed over.
func (g *hostGuard) awaitTakeover(ctx context.Context, replicaID string) error {
	if err := g.svc.RefreshAccess(ctx); err != nil {
		return err
	}
	return g.awaitNone(ctx, func(id string, access api.ReplicaAccess) bool {
		return id == replicaID && access == api.ReplicaTakingOver
	})
}
