package validate

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/internal/oldwording"
	"lunar/appliance/node/export"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/expiry"
	"lunar/appliance/service/sanpaths"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/netft/detector"
	"lunar/netft/network"
)

// Deps holds the arguments of NewValidator.
type Deps struct {
	Node         string // this node's name
	DB           *cluster.DB
	Fabric       *networks.Fabric
	StateDir     string
	Lease        time.Duration // of this node's session
	GuardOptions guard.Options
	Membership   *lease.Manager
	Peers        *peers.Client
	Networks     *networks.Service
	Volumes      *volumes.Table
	Sessions     *export.SessionList
	SANPaths     *sanpaths.Monitor
	Expiry       *expiry.Monitor

	Storage       config.Storage
	HeartbeatPort int
}

// Validator gathers facts from all nodes and judges them.
type Validator struct {
	deps         Deps
	host         *hostReader
	sharedKernel bool
}

// NewValidator returns a Validator. It starts no goroutine.
func NewValidator(d Deps) *Validator {
	return &Validator{
		deps: d,
		host: newHostReader(&d), sharedKernel: d.Storage.SharedKernel,
	}
}

// factsLimit bounds factsCall, including the callee's wait for network probes.
const factsLimit = 15 * time.Second

var factsCall = peers.Route[peers.None, nodeFacts]{Method: http.MethodGet, Path: "/node/v1/facts", Timeout: factsLimit}

// nodeFacts is a node's report about itself.
type nodeFacts struct {
	Node     string                 `json:"node"`
	Version  string                 `json:"version"`
	Kernel   string                 `json:"kernel,omitempty"`
	IPv6     bool                   `json:"ipv6"`
	Method   string                 `json:"method,omitempty"` // how heartbeats are stamped
	Fallback string                 `json:"fallback,omitempty"`
	NoTCX    bool                   `json:"noTcx,omitempty"` // the fallback is due to an old kernel
	Silent   []silentPath           `json:"silent,omitempty"`
	Sessions []string               `json:"sessions,omitempty"` // local addresses of iSCSI sessions
	Volumes  map[string]volumeFacts `json:"volumes"`            // by ID
	Probes   []probeResult          `json:"probes,omitempty"`
	Watchdog string                 `json:"watchdog,omitempty"` // the device, if it is unstoppable

	// MirrorFault is why the node cannot hold its copies of mirrors. Nodes of 0.8 know it by this JSON name.
	MirrorFault string `json:"drbd,omitempty"`

	StateDisk *stateDiskFacts `json:"stateDisk,omitempty"`
	Host      *hostFacts      `json:"host,omitempty"`     // nil unless it is a hypervisor
	Expiring  []api.Problem   `json:"expiring,omitempty"` // of its certificates
}

// silentPath is a path that carries no heartbeats although both interfaces are up.
type silentPath struct {
	Peer    string `json:"peer"`
	Network string `json:"network"`
	Family  string `json:"family"`
}

// volumeFacts describes how a node reaches and fences a volume.
type volumeFacts struct {
	State  api.State `json:"state"`
	Reason string    `json:"reason,omitempty"`
	WWID   string    `json:"wwid,omitempty"`   // as the device reports it
	Method string    `json:"method,omitempty"` // of fencing; empty if no other node has the volume

	// MaxStall is how long I/O would stall after the loss of a node whose guard does not answer.
	MaxStall time.Duration `json:"stands,omitempty"`
	// Late describes how long the kernel may delay a write, and LateAdvice how to shorten that.
	Late       string `json:"late,omitempty"`
	LateAdvice string `json:"lateAdvice,omitempty"`
	// Outage is how long I/O waits while the connection to the LUN is lost.
	Outage time.Duration `json:"outage,omitempty"`
	// Map names the multipath map that has claimed Device.
	Device string `json:"device,omitempty"`
	Map    string `json:"map,omitempty"`

	Paths        api.DiskPaths `json:"paths,omitzero"`
	Multipath    bool          `json:"multipath,omitempty"`    // Device is a dm-multipath map
	EndlessQueue bool          `json:"endlessQueue,omitempty"` // see device.LateWrites

	XFSFeatures uint32 `json:"xfsFeatures,omitempty"` // see filesystem.Superblock

	Unfenced bool `json:"unfenced,omitempty"` // it is absent because the node cannot be fenced from it
}

// ValidateCluster serves POST /v1/cluster/validate.
func (val *Validator) ValidateCluster(ctx context.Context) (api.Validation, error) {
	ck := clusterChecker{self: val.deps.Node, volumes: map[string]string{}, facts: map[string]nodeFacts{},
		missing: map[string]error{}, clocks: map[string]clockOffset{}, mirrors: map[string]*records.Mirror{}}
	if err := val.gather(ctx, &ck); err != nil {
		return api.Validation{}, err
	}
	return api.Validation{Node: val.deps.Node, Time: time.Now().UTC(), Checks: ck.checks()}, nil
}

func (val *Validator) gather(ctx context.Context, ck *clusterChecker) error {
	ck.members = []records.Member{val.deps.Membership.StandaloneStatus().Member}
	if val.deps.DB.InCluster() != "" {
		members, err := val.deps.DB.Members(ctx)
		if err != nil {
			return operation.APIError(err)
		}
		ck.members, ck.family = members, val.deps.DB.Family()
	}
	view, _, err := val.deps.Networks.View(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	ck.view = view
	mirrors := val.deps.Membership.LastView(ctx).Mirrors
	for _, v := range val.deps.Volumes.All() {
		ck.volumes[v.ID] = v.Name()
		if m, mirrored := mirrors[v.ID]; mirrored {
			ck.mirrors[v.ID] = &m
		}
	}
	expiring, unknown := val.deps.Expiry.ClusterProblems(ctx)
	ck.expiring = expiring
	ck.expiryUnknown = len(unknown) > 0
	val.gatherClocks(ctx, ck)
	ck.facts[val.deps.Node] = val.ownFacts(ctx)
	for _, h := range factsCall.OnEach(ctx, val.deps.Peers, ck.others(), nil) {
		if h.Err != nil {
			ck.missing[h.Peer.Name] = h.Err
			continue
		}
		ck.facts[h.Peer.Name] = withCodes(h.Value)
	}
	return nil
}

// withCodes completes another node's facts.
//
// Until 0.10: 0.8 sends only the texts.
func withCodes(f nodeFacts) nodeFacts {
	f.NoTCX = f.NoTCX || oldwording.NoTCX(f.Fallback)
	for id, v := range f.Volumes {
		v.Unfenced = v.Unfenced || v.State == api.StateAbsent && oldwording.Unfenced(v.Reason)
		f.Volumes[id] = v
	}
	return f
}

// others returns all other members, including witnesses.
func (ck *clusterChecker) others() []records.Member {
	return slices.DeleteFunc(slices.Clone(ck.members), func(m records.Member) bool { return m.Name == ck.self })
}

// ownFacts gathers this node's report.
func (val *Validator) ownFacts(ctx context.Context) nodeFacts {
	out := nodeFacts{Node: val.deps.Node, Version: api.BuildVersion().Version, IPv6: val.deps.Fabric.IPv6(), Volumes: map[string]volumeFacts{}}
	if running := val.deps.Fabric.Running(); running != nil {
		out.Method, out.Fallback = networks.StampMethod(running)
		out.NoTCX = running.NoTCX()
		paths := settledPaths(ctx, running)
		out.Probes = probeResults(paths)
		for _, p := range paths {
			if (p.State == detector.Lost || p.State == detector.Suspect) && p.Down == "" {
				out.Silent = append(out.Silent, silentPath{p.Peer, p.Network, p.Family.String()})
			}
		}
	}
	for _, s := range val.deps.Sessions.Local() {
		if host, _, err := net.SplitHostPort(s.Local); err == nil && !slices.Contains(out.Sessions, host) {
			out.Sessions = append(out.Sessions, host)
		}
	}
	out.Expiring = val.deps.Expiry.NodeProblems()
	val.deps.SANPaths.Count()
	for _, v := range val.deps.Volumes.All() {
		out.Volumes[v.ID] = val.volumeFacts(v)
	}
	if name := val.deps.GuardOptions.Watchdog; name != "" && guard.Unstoppable(name) {
		out.Watchdog = name
	}
	out.MirrorFault = val.mirrorFault(ctx)
	out.Kernel = filesystem.KernelRelease()
	out.StateDisk = measureStateDisk(val.deps.StateDir, val.deps.Lease)
	out.Host = val.host.facts(ctx, val.usesOwnLUNs(ctx))
	return out
}

func (val *Validator) volumeFacts(v *volumes.Volume) volumeFacts {
	att, release := v.Borrow()
	if att == nil {
		unfenced := errors.Is(v.AttachError(), fence.ErrUnfenced)
		return volumeFacts{State: api.StateAbsent, Reason: v.OfflineReason(), Unfenced: unfenced}
	}
	defer release()
	out := volumeFacts{WWID: device.Identity(att.Device.Path), Method: att.Fencer.Method(),
		Device: att.Device.Path, Map: device.MapAbove(att.Device.Path)}
	if device.NamedByPath(out.WWID) || device.HasPlaceholder(out.Device, v.Record().WWID) {
		// such a LUN is identified by its file system
		out.WWID = v.Record().WWID
	}
	out.XFSFeatures = att.XFSFeatures()
	out.MaxStall = att.Fencer.MaxStall()
	if late := device.LateWritesOf(att.Device.Path); late.Limit > 0 {
		out.Late, out.LateAdvice, out.Outage = late.Describe(), late.Advice, late.Outage
		out.EndlessQueue = late.EndlessQueue
	}
	out.Paths = v.DiskPaths()
	out.Multipath = device.CountPaths(out.Device).Multipath
	state, reason := att.State()
	out.State, out.Reason = state, reason.ReasonText()
	return out
}

// clockOffset is how far a node's clock is from this one's.
type clockOffset struct {
	ahead       time.Duration
	uncertainty time.Duration // in either direction
}

var timeCall = peers.Route[peers.None, time.Time]{Method: http.MethodGet, Path: "/node/v1/time", Timeout: peers.Timeout}

// clockRounds is how often each node's clock is read. The fastest answer counts.
const clockRounds = 3

func (val *Validator) gatherClocks(ctx context.Context, ck *clusterChecker) {
	for _, m := range ck.others() {
		for range clockRounds {
			began := time.Now()
			peerTime, err := timeCall.OnMember(ctx, val.deps.Peers, m, nil)
			took := time.Since(began)
			if err != nil {
				break // the nodes check reports a peer that does not answer
			}
			c := clockOffset{peerTime.Sub(began.Add(took / 2).Round(0)), took / 2}
			if was, ok := ck.clocks[m.Name]; !ok || c.uncertainty < was.uncertainty {
				ck.clocks[m.Name] = c
			}
		}
	}
}

// RegisterPeerRoutes serves factsCall and timeCall.
func (val *Validator) RegisterPeerRoutes(mux *http.ServeMux) {
	factsCall.Serve(val.deps.Peers, mux, func(ctx context.Context, _ peers.None) (nodeFacts, error) {
		return val.ownFacts(ctx), nil
	})
	timeCall.Serve(val.deps.Peers, mux, func(context.Context, peers.None) (time.Time, error) { return time.Now(), nil })
}

// sharedNetworks returns the networks that carry cluster traffic and on which both nodes have a
// running interface.
func sharedNetworks(networks []network.Network, a, b uint16) []network.Network {
	runs := func(w network.Network, number uint16) bool {
		m, ok := w.Member(number)
		return ok && m.Interface.Running()
	}
	return slices.DeleteFunc(slices.Clone(networks), func(w network.Network) bool {
		return !w.Role.Enabled() || !runs(w, a) || !runs(w, b)
	})
}
