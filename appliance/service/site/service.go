package site

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// watchPause is the wait before a broken watch is begun again.
const watchPause = 200 * time.Millisecond

// Deps holds the arguments of NewService.
type Deps struct {
	Node    string // this node's name
	Address string // replication.address
	Witness bool   // it has no part in pairings
	Log     *slog.Logger
	Catalog *records.Catalog
	Keys    Sealer
	Nodes   OtherNodes
	Events  EventLog
}

// Sealer keeps the cluster's key secret in the database. *members.Keyring is one.
type Sealer interface {
	Seal(s members.Secret, use string) []byte
	Unseal(sealed []byte, use string) (members.Secret, error)
}

// OtherNodes describes the rest of this cluster, without witnesses. *peers.Client is one.
type OtherNodes interface {
	All() []records.Member
	Present() []records.Member
}

// EventLog is the cluster's log of operations.
type EventLog interface {
	Record(ctx context.Context, e records.Event)
}

// Service is this node's part in the pairings of its cluster. It is safe for concurrent use once it is built.
type Service struct {
	deps      Deps
	store     *records.SiteStore
	routes    *http.ServeMux
	replicas  func(context.Context) (map[string][]string, error)
	checkKeep func(string) error
	large     largeRoutes
	now       func() time.Time

	reading     *semaphore.Weighted // held from a read of the records until it is in force
	strangers   *rate.Limiter       // of the reads that they cause
	view        atomic.Pointer[pairingView]
	connections connectionTable
}

// pairingView is what a read of the records gave. It does not change.
type pairingView struct {
	*records.Pairings
	volumes  map[string]string // names by ID; read only if there is a site
	identity *clusterIdentity  // nil if there is none, or it cannot be opened
	keyErr   error             // why it cannot
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	s := &Service{
		deps: d, store: d.Catalog.SiteStore(), routes: http.NewServeMux(), now: time.Now,
		reading: semaphore.NewWeighted(1), strangers: rate.NewLimiter(strangerReads, strangerBurst),
		checkKeep: func(string) error { return nil }, large: largeRoutes{},
		replicas: func(context.Context) (map[string][]string, error) { return nil, nil },
	}
	s.view.Store(&pairingView{Pairings: &records.Pairings{}})
	HandleCall(s, pathHello, s.answerHello)
	return s
}

// BindReplicas sets the function that returns the names of each site's replicas. Call it before Run.
func (s *Service) BindReplicas(bySite func(context.Context) (map[string][]string, error)) {
	s.replicas = bySite
}

// BindKeepCheck sets the function that refuses a retention which no replica can follow. Call it before Run.
func (s *Service) BindKeepCheck(check func(keep string) error) { s.checkKeep = check }

// Run listens while the cluster has a site or a token, and tells the sites of new addresses. When ctx ends it
// closes all connections and waits for the handlers.
func (s *Service) Run(ctx context.Context) {
	if s.deps.Witness {
		return
	}
	var tasks sync.WaitGroup
	port := &sitePort{service: s, tasks: &tasks}
	defer func() {
		port.close()
		s.connections.shutDown()
		tasks.Wait()
	}()
	changed, read := make(chan struct{}, 1), make(chan struct{}, 1)
	tasks.Go(func() { s.watch(ctx, changed) })
	tasks.Go(func() { s.announce(ctx, read) })
	again := time.NewTicker(store.RereadEvery) // tokens expire and addresses change without a write
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again.C:
		}
		view, err := s.refresh(ctx)
		if err == nil {
			err = port.follow(ctx, view)
			wake(read)
		}
		if err != nil {
			s.deps.Log.Debug("the records of sites are not in force yet", "error", err)
		}
	}
}

func (s *Service) watch(ctx context.Context, changed chan<- struct{}) {
	for {
		err := s.store.Watch(ctx, func() { wake(changed) })
		if clock.Sleep(ctx, watchPause) != nil {
			return
		}
		s.deps.Log.Debug("a watch is restarted", "what", "sites", "error", err)
	}
}

func wake(sleeper chan<- struct{}) {
	select {
	case sleeper <- struct{}{}:
	default:
	}
}

// refresh reads the records and puts them in force: the connections of sites that are gone are closed.
func (s *Service) refresh(ctx context.Context) (*pairingView, error) {
	if err := s.reading.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.reading.Release(1)
	pairings, err := s.store.Read(ctx)
	if err != nil {
		return nil, err
	}
	view := &pairingView{Pairings: pairings, volumes: map[string]string{}, identity: s.view.Load().identity}
	if len(view.Sites) > 0 {
		volumes, err := s.deps.Catalog.Volumes(ctx)
		if err != nil {
			return nil, err
		}
		for i := range volumes {
			view.volumes[volumes[i].ID] = volumes[i].Name
		}
	}
	switch {
	case view.Identity == nil:
		view.identity = nil
	case view.identity == nil || view.identity.fingerprint != view.Identity.Fingerprint:
		view.identity, view.keyErr = openIdentity(s.deps.Keys, view.Identity)
	}
	s.connections.setSites(view.Sites)
	s.view.Store(view)
	return view, nil
}

// find reads the records afresh, and returns the site of that name.
func (s *Service) find(ctx context.Context, name string) (*pairingView, *records.Site, error) {
	view, err := s.refresh(ctx)
	if err != nil {
		return nil, nil, err
	}
	if view.Sites[name] == nil {
		return nil, nil, noSuchSite(name)
	}
	return view, view.Sites[name], nil
}

// Lookup returns a site with its present rules, or a NotFound error.
func (s *Service) Lookup(ctx context.Context, name string) (Peer, error) {
	view, site, err := s.find(ctx, name)
	if err != nil {
		return Peer{}, err
	}
	return view.peer(site), nil
}

func noSuchSite(name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	return api.Errorf(api.NotFound, "there is no site %q", name).WithHint("`lunarctl site list` shows the sites")
}

// siteWithKey returns the site that has the fingerprint, or nil.
func siteWithKey(p *records.Pairings, fingerprint string) *records.Site {
	for _, site := range p.Sites {
		if site.Fingerprint == fingerprint {
			return site
		}
	}
	return nil
}

// inUse reports whether another cluster may know this one's key, and call it.
func (s *Service) inUse(p *records.Pairings) bool {
	for _, token := range p.Tokens {
		if s.now().Before(token.Expires) {
			return true
		}
	}
	return len(p.Sites) > 0
}
