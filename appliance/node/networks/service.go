package networks

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/events"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/iscsi"
	"lunar/netft"
	"lunar/netft/network"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Fabric     *Fabric
	Front      *iscsi.Server
	Portals    []net.Addr
	Advertised []string // host:port, published instead of Portals
	Events     *events.Recorder
	Membership *lease.Manager
}

// Service keeps netft in step with the database, acts on its verdicts, and answers the API's
// network calls.
type Service struct {
	deps Deps

	topology      atomic.Pointer[Topology] // nil: not read yet, or in no cluster
	needsTopology atomic.Bool              // the node has opened a cluster's membership

	mu       sync.RWMutex      // guards verdicts
	verdicts map[string]uint64 // counts by kind
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	svc := &Service{
		deps:     d,
		verdicts: map[string]uint64{},
	}
	svc.applyAddressFilter()
	return svc
}

// Networks serves GET /v1/networks. A node in no cluster lists its own networks.
func (svc *Service) Networks(ctx context.Context) (api.Networks, error) {
	out := api.Networks{Node: svc.deps.Node, Networks: []api.Network{}}
	view, number, err := svc.View(ctx)
	if err != nil {
		return out, operation.APIError(err)
	}
	var paths []netft.PathStats
	if running := svc.deps.Fabric.Running(); running != nil {
		out.Method, out.Fallback = StampMethod(running)
		paths = running.Paths()
		out.FallbackRoutes = fallbackRoutes(running)
	}
	for _, w := range view.Warnings {
		out.Warnings = append(out.Warnings, w.Message)
	}
	out.Networks = describeNetworks(view, number, paths)
	return out, nil
}

func describeNetworks(view network.View, self uint16, paths []netft.PathStats) []api.Network {
	offered := view.MigrationNetwork(func(w *network.Network) bool { return suitsMigration(w, self, paths) })
	out := make([]api.Network, len(view.Networks))
	for i := range view.Networks {
		w := &view.Networks[i]
		out[i] = describeNetwork(w, self, paths)
		out[i].LiveMigration, out[i].LiveMigrationChosen = w.Name == offered, view.ChosenForMigration(w.Name)
	}
	return out
}

// View returns the networks and this node's number. If the database does not answer, it returns the
// last known networks.
func (svc *Service) View(ctx context.Context) (network.View, uint16, error) {
	if svc.deps.DB.InCluster() == "" {
		own, err := svc.deps.Fabric.listInterfaces(ctx)
		return network.Group([]network.Node{{Number: 1, Name: svc.deps.Node, Interfaces: own}}, nil), 1, err
	}
	topo, err := svc.readTopology(ctx)
	if err != nil {
		if topo = svc.topology.Load(); topo == nil {
			return network.View{}, 0, err
		}
	}
	return topo.View, svc.deps.DB.Number(), nil
}

func (svc *Service) readTopology(ctx context.Context) (*Topology, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	members, err := svc.deps.DB.Members(ctx)
	if err != nil {
		return nil, err
	}
	networks, err := svc.deps.DB.Networks(ctx)
	if err != nil {
		return nil, err
	}
	return decodeTopology(members, networks)
}

// StampMethod returns how heartbeats are timestamped and, if not by the kernel, the reason.
func StampMethod(f *netft.Fabric) (name, fallback string) {
	text := f.Method()
	if text == netft.MethodKernel {
		return text, ""
	}
	return netft.MethodSocket, strings.TrimLeft(strings.TrimPrefix(text, netft.MethodSocket), ":;, ")
}

func describeNetwork(w *network.Network, self uint16, paths []netft.PathStats) api.Network {
	out := api.Network{
		Name: w.Name, Metric: w.Metric, AutoMetric: !w.Manual, Role: roleName(w), Gateway: w.Gateway, Speed: w.Speed, MTU: w.MTU,
		Subnets: toStrings(w.Subnets), State: networkState(w, self, paths), Members: []api.NetworkMember{},
		Local: w.Local, Faults: networkFaults(w, self, paths),
	}
	for _, m := range w.Members {
		i := &m.Interface
		out.Members = append(out.Members, api.NetworkMember{
			Node: m.Node, Interface: i.Name, Addresses: toStrings(i.Addresses), Up: i.Running(), MTU: i.MTU, Speed: i.Speed,
		})
	}
	return out
}

func toStrings[T fmt.Stringer](values []T) []string {
	out := make([]string, len(values))
	for i, v := range values {
		out[i] = v.String()
	}
	return out
}

// setNetworkAttempts bounds the attempts of SetNetwork when concurrent changes conflict.
const setNetworkAttempts = 5

// SetNetwork serves PATCH /v1/networks/{network}.
func (svc *Service) SetNetwork(ctx context.Context, name string, r api.SetNetwork) (api.Network, error) {
	if svc.deps.DB.InCluster() == "" {
		return api.Network{}, operation.APIError(fmt.Errorf("network set: %w", members.ErrAlone))
	}
	for range setNetworkAttempts {
		out, err := svc.trySetNetwork(ctx, name, r)
		if !errors.Is(err, store.ErrConflict) {
			return out, operation.APIError(err)
		}
	}
	return api.Network{}, operation.APIError(store.ErrConflict)
}

func (svc *Service) trySetNetwork(ctx context.Context, name string, r api.SetNetwork) (api.Network, error) {
	topo, err := svc.readTopology(ctx)
	if err != nil {
		return api.Network{}, err
	}
	settings, err := changeSetting(topo.View, name, r)
	if err != nil {
		return api.Network{}, err
	}
	after := network.Group(topo.nodes, settings)
	w, ok := after.Find(name)
	if !ok {
		return api.Network{}, api.Errorf(api.Unavailable, "no node is on network %s now", name).
			WithHint("`lunarctl network list` shows the networks")
	}
	if !slices.ContainsFunc(after.Networks, func(w network.Network) bool { return w.Role.Enabled() }) {
		return api.Network{}, api.Errorf(api.Refused, "no network would be left for the cluster's traffic").
			WithHint("give another network a role first")
	}
	if err := svc.storeSettings(ctx, topo.revision, after.Settings); err != nil {
		return api.Network{}, err
	}
	text := fmt.Sprintf("network %s: role %s, metric %d", name, roleName(&w), w.Metric)
	if after.ChosenForMigration(name) {
		text += ", chosen for live migration"
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "network.set", Text: text})
	var paths []netft.PathStats
	if running := svc.deps.Fabric.Running(); running != nil {
		paths = running.Paths()
	}
	all := describeNetworks(after, svc.deps.DB.Number(), paths)
	return all[slices.IndexFunc(all, func(o api.Network) bool { return o.Name == name })], nil
}

// chooseForMigration changes the i-th setting unless on is nil. At most one network is chosen.
func chooseForMigration(settings []network.Setting, i int, on *bool) {
	if on == nil {
		return
	}
	for o := range settings {
		settings[o].LiveMigration = settings[o].LiveMigration && !*on
	}
	settings[i].LiveMigration = *on
}

// changeSetting validates a change and returns a copy of the settings with it applied.
func changeSetting(view network.View, name string, r api.SetNetwork) ([]network.Setting, error) {
	settings := slices.Clone(view.Settings)
	i := slices.IndexFunc(settings, func(s network.Setting) bool { return s.Name == name })
	if i < 0 {
		return nil, api.Errorf(api.NotFound, "there is no network %q", name).WithHint("`lunarctl network list` shows the networks")
	}
	chooseForMigration(settings, i, r.LiveMigration)
	s := &settings[i]
	if r.Role != nil {
		role, err := network.ParseRole(*r.Role)
		if *r.Role == api.RoleClient {
			role, err = network.RoleNone, nil
		}
		if err != nil || role == network.RoleAuto {
			return nil, api.Errorf(api.Invalid, "%q is not a valid role", *r.Role).
				WithHint("use %s, %s, %s or %s", api.RoleNone, api.RoleClient, api.RoleCluster, api.RoleClusterAndClient)
		}
		s.Role = role
		s.NoClients = *r.Role == api.RoleNone
	}
	if r.Metric != nil {
		s.Metric, s.Manual = *r.Metric, *r.Metric != 0
	}
	if err := s.Validate(); err != nil {
		return nil, api.Errorf(api.Invalid, "%v", err)
	}
	for o := range settings {
		if o != i && s.Manual && settings[o].Manual && settings[o].Metric == s.Metric {
			return nil, api.Errorf(api.Exists, "network %s already has the metric %d", settings[o].Name, s.Metric).
				WithHint("give each network a unique metric: the network with the lowest metric carries the " +
					"cluster's traffic")
		}
	}
	return settings, nil
}

// Heartbeats serves GET /v1/heartbeats.
func (svc *Service) Heartbeats(context.Context) (api.Heartbeats, error) {
	p := svc.deps.Fabric.profile()
	out := api.Heartbeats{
		Node: svc.deps.Node, Time: time.Now().UTC(), Interval: p.Interval, Threshold: p.Threshold(),
		Paths: []api.HeartbeatPath{},
	}
	running := svc.deps.Fabric.Running()
	if running == nil {
		return out, nil
	}
	out.Method, out.Fallback = StampMethod(running)
	out.Paths = heartbeatPaths(running.Paths())
	return out, nil
}

func heartbeatPaths(paths []netft.PathStats) []api.HeartbeatPath {
	out := make([]api.HeartbeatPath, len(paths))
	for i := range paths {
		p := &paths[i]
		out[i] = api.HeartbeatPath{
			Peer: p.Peer, Network: p.Network, Family: p.Family.String(), State: p.State.String(), Health: p.Health.String(),
			Down: p.Down, Route: p.Route, Last: p.Last, Daemon: p.Daemon,
			Sent: p.Sent, Beats: p.Beats, Answers: p.Answers, Gaps: p.Gaps, Reordered: p.Reordered, Duplicates: p.Duplicates,
			Replayed: p.Replayed, Forged: p.Forged, Restarts: p.Restarts,
			Jitter: p.Jitter, LastRTT: p.LastRTT, MinRTT: p.MinRTT, RTT: p.RTT,
		}
		if isBlackHole(p) {
			out[i].DroppedSize = p.MTU.Size
		}
		if p.Local.IsValid() {
			out[i].Local = p.Local.String()
		}
		if p.Remote.IsValid() {
			out[i].Remote = p.Remote.String()
		}
	}
	return out
}

// HeartbeatStats returns the heartbeats' metrics, or nil while netft does not run.
func (svc *Service) HeartbeatStats() *metrics.HeartbeatStats {
	running := svc.deps.Fabric.Running()
	if running == nil {
		return nil
	}
	c := running.Counters()
	name, _ := StampMethod(running)
	svc.mu.RLock()
	defer svc.mu.RUnlock()
	return &metrics.HeartbeatStats{
		Kernel: name == netft.MethodKernel, Paths: heartbeatPaths(running.Paths()), LateTicks: c.LateTicks,
		Refused: map[string]uint64{
			"forged": c.Forged, "foreign": c.Foreign, "malformed": c.Malformed, "misplaced": c.Misplaced, "unknown": c.Unknown,
		},
		Verdicts: maps.Clone(svc.verdicts),
	}
}

// NetworkStats returns the networks for the metrics, or nil while netft does not run.
func (svc *Service) NetworkStats() []metrics.NetworkStats {
	topo, running := svc.topology.Load(), svc.deps.Fabric.Running()
	if topo == nil || running == nil {
		return nil
	}
	paths := running.Paths()
	var out []metrics.NetworkStats
	for i := range topo.View.Networks {
		w := describeNetwork(&topo.View.Networks[i], svc.deps.DB.Number(), paths)
		out = append(out, metrics.NetworkStats{Name: w.Name, Role: w.Role, Metric: w.Metric, State: w.State, Members: w.Members})
	}
	return out
}
