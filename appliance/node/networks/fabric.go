package networks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"lunar/appliance/cluster/members"
	"lunar/appliance/config"
	"lunar/internal/clock"
	"lunar/internal/durable"
	"lunar/netft"
	"lunar/netft/detector"
	"lunar/netft/link"
	"lunar/netft/network"
)

// The files of this package in the state directory.
const (
	peersFile       = "peers.json" // the peers as last known, for a start without the database
	incarnationFile = "heartbeat"  // the last incarnation that sent heartbeats
)

// pinFolder holds the pinned BPF heartbeat programs of this machine's nodes. If lunard dies, the
// kernel keeps answering, so other nodes see that the machine is alive. Names in it must not
// contain dots.
const pinFolder = "/sys/fs/bpf/lunar"

// maxInterfaces and maxAddresses bound the interfaces that a node publishes, and the addresses of
// each. A cluster has no use for more.
const (
	maxInterfaces = 64
	maxAddresses  = 16
)

// Fabric implements members.Network, through which the cluster database starts and stops netft. It
// is down on a node in no cluster.
type Fabric struct {
	name          string
	dir           string
	manualAddress string // cluster.address
	options       config.Network
	log           *slog.Logger

	verdicts chan netft.Verdict // for Service.ActOnVerdicts
	changed  chan struct{}      // signals a change of interfaces or networks

	configMu sync.Mutex             // serializes reading the members and configuring netft
	latest   members.NetworkRecords // the newest records seen; guarded by configMu

	mu     sync.Mutex // guards what follows
	net    *netft.Fabric
	number uint16
}

// maxVerdicts bounds the queue of verdicts. Further ones appear only in the journal.
const maxVerdicts = 1024

// NewFabric returns a Fabric that is down.
func NewFabric(c *config.Config, log *slog.Logger) *Fabric {
	return &Fabric{
		name: c.Node.Name, dir: c.StateDir, manualAddress: c.Cluster.Address, options: c.Network, log: log,
		verdicts: make(chan netft.Verdict, maxVerdicts), changed: make(chan struct{}, 1),
	}
}

// Address implements members.Network.
func (*Fabric) Address(id string, number uint16, family members.AddressFamily) netip.Addr {
	if family == members.FamilyIPv4 {
		return network.ClusterAddress4(id, number)
	}
	return network.ClusterAddress(id, number)
}

// isLoopback reports whether cluster.address is a loopback address. No other machine reaches it, so
// there is no network to monitor.
func (f *Fabric) isLoopback() bool {
	a, err := netip.ParseAddr(f.manualAddress)
	return err == nil && a.IsLoopback()
}

// An interface that has just come up has no link-local address until duplicate address detection
// ends (RFC 4862 §5.4). It must not be published without one: other nodes would drop their routes
// to this node, which then could not publish a correction.
const (
	settleLimit = 3 * time.Second
	settlePause = 50 * time.Millisecond
)

// Interfaces implements members.Network.
func (f *Fabric) Interfaces(ctx context.Context) (json.RawMessage, error) {
	all, err := f.settledInterfaces(ctx)
	if err != nil {
		return nil, err
	}
	return json.Marshal(all)
}

// settledInterfaces returns the interfaces to publish. It waits up to settleLimit for link-local
// addresses.
func (f *Fabric) settledInterfaces(ctx context.Context) ([]network.Interface, error) {
	for end := time.Now().Add(settleLimit); ; {
		all, err := f.listInterfaces(ctx)
		if err != nil {
			return nil, err
		}
		if haveLinkLocal(all) || time.Now().After(end) {
			return publishable(all), nil
		}
		if err := clock.Sleep(ctx, settlePause); err != nil {
			return nil, err
		}
	}
}

func haveLinkLocal(all []network.Interface) bool {
	return !slices.ContainsFunc(all, func(i network.Interface) bool {
		return i.Running() && i.MAC != "" && !i.IPv6Disabled && !i.LinkLocal().IsValid()
	})
}

func (f *Fabric) listInterfaces(ctx context.Context) (all []network.Interface, err error) {
	if f.isLoopback() {
		return []network.Interface{}, nil
	}
	if net := f.Running(); net != nil {
		return net.Interfaces(), nil
	}
	w, err := link.Watch(ctx, f.log, func(list []network.Interface) { all = list })
	if err != nil {
		return nil, fmt.Errorf("network interfaces: %w", err)
	}
	w.Close()
	return all, nil
}

// publishable drops interfaces without an address, and applies maxInterfaces and maxAddresses.
func publishable(all []network.Interface) []network.Interface {
	out := []network.Interface{}
	for _, i := range all {
		if len(i.Addresses)+len(i.Duplicates) == 0 || len(out) == maxInterfaces {
			continue
		}
		i.Addresses = i.Addresses[:min(len(i.Addresses), maxAddresses)]
		i.Duplicates = i.Duplicates[:min(len(i.Duplicates), maxAddresses)]
		out = append(out, i)
	}
	return out
}

// Running returns netft, or nil while it is down.
func (f *Fabric) Running() *netft.Fabric {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.net
}

// PeerAddresses lists the other nodes' addresses on the networks that the cluster may use.
func (f *Fabric) PeerAddresses() (out []string) {
	net := f.Running()
	if net == nil {
		return nil
	}
	for _, w := range net.Networks() {
		own := slices.IndexFunc(w.Members, func(m network.Member) bool { return m.Node == f.name })
		for i := 0; i < len(w.Members) && own >= 0 && w.Role.Enabled(); i++ {
			a := cmp.Or(w.Members[i].Interface.Address4(), w.Members[i].Interface.Address6())
			if a.IsLinkLocalUnicast() {
				a = a.WithZone(w.Members[own].Interface.Name)
			}
			if i != own && a.IsValid() {
				out = append(out, a.String())
			}
		}
	}
	return out
}

// Up implements members.Network.
func (f *Fabric) Up(ctx context.Context, s members.NetworkStart) error {
	f.configMu.Lock()
	f.latest = members.NetworkRecords{} // the revisions of another cluster are not comparable
	f.configMu.Unlock()
	if f.isLoopback() {
		return nil
	}
	if change := f.AddressChange(ctx); change != "" && s.Peers == nil {
		f.log.Warn(change)
	}
	incarnation, err := nextIncarnation(filepath.Join(f.dir, incarnationFile), time.Now())
	if err != nil {
		f.log.Warn("cannot save the incarnation number: do not set the clock back before the next start", "error", err)
	}
	net, err := netft.Start(ctx, netft.Options{
		Name: s.Node, Number: s.Number, Cluster: s.Address, Key: s.Key, Incarnation: incarnation, Profile: f.profile(),
		Port: uint16(f.options.Port), StateFile: filepath.Join(f.dir, peersFile), BPF: f.options.BPF == config.BPFAuto,
		Pin: filepath.Join(pinFolder, fmt.Sprintf("node%d", s.Number)), Verdict: f.queueVerdict, Changed: f.kick, Log: f.log,
	})
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.net, f.number = net, s.Number
	f.mu.Unlock()
	f.kick()
	if s.Peers == nil {
		return nil
	}
	if err := net.SetPeers(peersOf(s.Peers, s.Address.IsValid())); err != nil {
		f.log.Warn("cannot monitor all nodes with heartbeats", "error", err)
	}
	return nil
}

// Down implements members.Network.
func (f *Fabric) Down() error {
	f.mu.Lock()
	net := f.net
	f.net = nil
	f.mu.Unlock()
	if net == nil {
		return nil
	}
	return net.Close()
}

func (f *Fabric) profile() detector.Profile {
	var p detector.Profile
	p.Period, p.Missed = f.options.Heartbeats()
	return p.WithDefaults()
}

// queueVerdict passes a verdict to ActOnVerdicts. It never blocks.
func (f *Fabric) queueVerdict(v netft.Verdict) {
	select {
	case f.verdicts <- v:
	default:
		f.log.Error("dropped a heartbeat state change: the queue is full", "peer", v.Peer, "verdict", v.Kind)
	}
}

// kick wakes PublishInterfaces. It never blocks.
func (f *Fabric) kick() {
	select {
	case f.changed <- struct{}{}:
	default:
	}
}

// peersOf converts the published records of other nodes. A peer whose interfaces cannot be decoded
// gets none. assigned means that the cluster assigned the addresses; netft installs routes only to
// such addresses.
func peersOf(all []members.NetworkPeer, assigned bool) []netft.Peer {
	var out []netft.Peer
	for _, p := range all {
		peer := netft.Peer{Name: p.Name, Number: p.Number}
		if a, err := netip.ParseAddr(p.Address); err == nil && assigned {
			peer.Cluster = a
		}
		if len(p.Interfaces) > 0 && json.Unmarshal(p.Interfaces, &peer.Interfaces) != nil {
			peer.Interfaces = nil
		}
		out = append(out, peer)
	}
	return out
}

// nextIncarnation returns a number above all earlier ones: the time, or the last number plus one if
// the clock was set back. It stores the number durably. The result is usable even with an error.
func nextIncarnation(path string, now time.Time) (uint64, error) {
	next := uint64(max(now.UnixNano(), 1))
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return next, err
	}
	if last, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 63); err == nil {
		next = max(next, last+1)
	}
	return next, durable.ReplaceFile(path, []byte(strconv.FormatUint(next, 10)+"\n"), durable.Private)
}
