package hostpaths

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/problemkind"
)

// The calls between nodes.
var (
	// recordsCall returns History.report for some initiators.
	recordsCall = peers.Route[map[string]bool, []sessionRecord]{Path: "/node/v1/host-paths", Timeout: peers.Timeout}
	// lostCall is recordsCall without initiators. It is frequent, so it reuses its connection.
	lostCall = peers.Route[map[string]bool, []sessionRecord]{
		Method: http.MethodGet, Path: recordsCall.Path, Timeout: peers.Timeout,
	}
	// forgetCall takes an initiator's name, and returns the number of dropped records.
	forgetCall = peers.Route[string, int]{Path: "/node/v1/host-paths/forget", Timeout: peers.Timeout}
)

// Deps holds the arguments of NewService.
type Deps struct {
	History  *History
	Events   *events.Recorder
	Peers    *peers.Client
	Sessions *export.SessionList
	Nodes    func(context.Context) ([]api.Node, error)

	Targets   *export.Service
	Directory func(context.Context) (*records.HostDirectory, error)
}

// Service joins the sessions and histories of all nodes.
type Service struct {
	d             Deps
	lastDirectory atomic.Pointer[records.HostDirectory]
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service { return &Service{d: d} }

// Hosts serves GET /v1/hosts.
func (s *Service) Hosts(ctx context.Context) (api.Hosts, error) {
	lost, silent := s.collect(ctx, nil)
	live := s.hosts(ctx, lost, silent)
	d, stale := s.directory(ctx)
	targets, err := s.d.Targets.Targets(ctx)
	return api.Hosts{
		Hosts: joinHosts(d, live.Hosts, targets), Groups: describeGroups(d, targets), Silent: live.Silent, Stale: stale,
	}, err
}

// hosts fetches the full history only of the hosts that have both lost and live sessions. After a restart, a node has a
// record of every session that it had.
func (s *Service) hosts(ctx context.Context, all map[string][]sessionRecord, silent []string) api.Hosts {
	sessions := s.d.Sessions.OnPresentNodes(ctx)
	if suspects := suspectHosts(sessions.Sessions, all); len(suspects) > 0 {
		all, silent = s.collect(ctx, suspects)
		s.excuseNodes(ctx, all)
	}
	silent = slices.Compact(slices.Sorted(slices.Values(slices.Concat(silent, sessions.Silent))))
	return api.Hosts{Hosts: buildHosts(sessions.Sessions, all), Silent: silent}
}

// suspectHosts returns the initiators that have lost a session to a target and still have another.
func suspectHosts(live []api.Session, lost map[string][]sessionRecord) map[string]bool {
	inUse := map[hostTarget]bool{}
	for i := range live {
		inUse[hostTarget{live[i].Initiator, live[i].Target}] = true
	}
	suspects := map[string]bool{}
	for _, all := range lost {
		for i := range all {
			if r := &all[i]; inUse[hostTarget{r.Initiator, r.Target}] {
				suspects[r.Initiator] = true
			}
		}
	}
	return suspects
}

// Problems is a health.ClusterSource.
func (s *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	lost, silent := s.collect(ctx, nil)
	if len(lost) > 0 {
		hosts := s.hosts(ctx, lost, silent)
		problems, silent = problemsOf(hosts.Hosts), hosts.Silent
	}
	if len(silent) > 0 {
		unknown = []string{problemkind.HostPaths.KeyPrefix(), problemkind.MoreHostPaths.KeyPrefix()}
	}
	return problems, unknown
}

// collect returns the result of History.report by node, without empty results.
func (s *Service) collect(
	ctx context.Context, initiators map[string]bool,
) (all map[string][]sessionRecord, silent []string) {
	all = map[string][]sessionRecord{}
	call := lostCall
	if len(initiators) > 0 {
		call = recordsCall
	}
	for _, r := range call.OnAll(ctx, s.d.Peers, initiators) {
		if r.Err != nil {
			silent = append(silent, r.Peer.Name)
		} else if len(r.Value) > 0 {
			all[r.Peer.Name] = r.Value
		}
	}
	return all, silent
}

func (s *Service) localRecords(_ context.Context, initiators map[string]bool) ([]sessionRecord, error) {
	return s.d.History.report(s.d.Sessions.Local(), initiators, time.Now()), nil
}

// excuseNodes clears the losses on nodes that are drained or not up. The node's own problem covers those losses.
func (s *Service) excuseNodes(ctx context.Context, all map[string][]sessionRecord) {
	nodes, _ := s.d.Nodes(ctx) // without their states, no node is excused
	for i := range nodes {
		if nodes[i].State == api.NodeUp {
			continue
		}
		for j := range all[nodes[i].Name] {
			all[nodes[i].Name][j].Lost = false
		}
	}
}

// ForgetHostPaths serves DELETE /v1/hosts/{name}/lost-paths. It takes the name of a host or of an initiator.
func (s *Service) ForgetHostPaths(ctx context.Context, name string) error {
	names := s.Names(ctx)
	lost, _ := s.collect(ctx, nil)
	initiators := map[string]bool{}
	for _, all := range lost {
		for i := range all {
			if host, ok := names[strings.ToLower(all[i].Initiator)]; ok && strings.EqualFold(host, name) {
				initiators[all[i].Initiator] = true
			}
		}
	}
	if len(initiators) == 0 {
		return s.forgetInitiator(ctx, name)
	}
	for initiator := range initiators {
		if err := s.forgetInitiator(ctx, initiator); err != nil {
			return err
		}
	}
	return nil
}

func (s *Service) forgetInitiator(ctx context.Context, initiator string) error {
	dropped := 0
	for _, r := range forgetCall.OnAll(ctx, s.d.Peers, initiator) {
		if r.Err != nil {
			return api.Errorf(api.Unavailable, "node %s does not answer: %v", r.Peer.Name, r.Err).
				WithHint("repeat the command when `lunarctl node list` shows the node as up")
		}
		dropped += r.Value
	}
	if dropped == 0 {
		return api.Errorf(api.NotFound, "host %.223q has no lost path", initiator).
			WithHint("`lunarctl host list` shows the hosts")
	}
	s.d.Events.Record(ctx, records.Event{Kind: "host.forget-paths",
		Text: fmt.Sprintf("the lost paths of host %s are no longer expected", initiator)})
	return nil
}

func (s *Service) forgetLocal(_ context.Context, initiator string) (int, error) {
	return s.d.History.forget(initiator, s.d.Sessions.Local()), nil
}

// RegisterPeerRoutes serves the calls about the paths of hosts.
func (s *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	lostCall.Serve(s.d.Peers, mux, s.localRecords)
	recordsCall.Serve(s.d.Peers, mux, s.localRecords)
	forgetCall.Serve(s.d.Peers, mux, s.forgetLocal)
}
