package netft

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"lunar/netft/detector"
	"lunar/netft/network"
	"lunar/netft/pathmtu"
)

// Port is the UDP port of heartbeats.
const Port = 3343

// MaxPeers is how many peers a node watches at most.
const MaxPeers = 64

// ErrClosed means that the Fabric was closed.
var ErrClosed = errors.New("netft: closed")

// Peer is another node.
type Peer struct {
	Name   string `json:"name"`
	Number uint16 `json:"number"` // not 0
	// Cluster is the peer's cluster address. With the zero Addr it gets no route.
	Cluster netip.Addr `json:"cluster"`
	// Interfaces are those that the peer last published.
	Interfaces []network.Interface `json:"interfaces"`
}

// Options configure a Fabric. Name, Number, Key and Incarnation are required.
type Options struct {
	Name   string
	Number uint16 // of this node, not 0
	// Cluster is this node's cluster address, which Start puts on network.ClusterInterface. With
	// the zero Addr there is no address and there are no routes.
	Cluster netip.Addr
	// Key signs the heartbeats of the cluster.
	Key [16]byte
	// Incarnation is higher than at each earlier start of this node, not 0.
	Incarnation uint64
	// Profile's zero fields take their defaults, see detector.Profile.
	Profile detector.Profile
	// Port is the UDP port of heartbeats; 0 is Port.
	Port uint16
	// StateFile, if set, stores the last known peers for a start without the database.
	StateFile string
	// BPF allows heartbeats to be stamped and answered in the kernel.
	BPF bool
	// Pin is the folder in a bpf file system where the programs are pinned, see bpf/heartbeat. If
	// it is empty or unusable, nothing is pinned.
	Pin string
	// Verdict, if not nil, receives each verdict in order on one goroutine. It must not block or
	// call the Fabric.
	Verdict func(Verdict)
	// Changed, if not nil, is called after this node's interfaces or the networks have changed. It
	// must not block.
	Changed func()
	Log     *slog.Logger // nil is slog.Default()

	// onTick, if not nil, tells a test when the heartbeat thread ran.
	onTick func(detector.Tick)
}

// Validate checks the required fields and the profile.
func (o Options) Validate() error {
	switch {
	case o.Name == "":
		return errors.New("netft: the node has no name")
	case o.Number == 0:
		return fmt.Errorf("netft: node %s has no number", o.Name)
	case o.Incarnation == 0:
		return fmt.Errorf("netft: node %s has no incarnation", o.Name)
	case o.Key == [16]byte{}:
		return errors.New("netft: no heartbeat key")
	}
	return o.Profile.WithDefaults().Validate()
}

// Verdict is a detector.Verdict with names and wall-clock time.
type Verdict struct {
	detector.Verdict
	Time    time.Time
	Peer    string // the peer's name
	Network string // the network's name, in a verdict on a path or network
	Method  string // what stamped the heartbeats: MethodKernel or MethodSocket
	// Networks has the names of the networks in Evidence.
	Networks map[uint16]string
}

// The two ways in which heartbeats are stamped.
const (
	MethodKernel = "kernel"
	MethodSocket = "socket"
)

// PathStats holds the state and statistics of a path to a peer.
type PathStats struct {
	Peer    string
	Number  uint16
	Network string
	Family  detector.Family
	// Local and Remote are the addresses between which heartbeats go; the zero Addr when the
	// interface has none.
	Local, Remote netip.Addr
	State         detector.State
	Down          string // the reason, if the local interface is down
	Health        detector.Health
	// Route is set if the cluster traffic to the peer uses this network.
	Route bool
	// HeartbeatsOnly is set on an IPv4 path if the cluster addresses are IPv6, and on an IPv6 path if
	// they are IPv4 and the network has an IPv4 path to the peer.
	HeartbeatsOnly bool
	// MTU says whether full-size packets pass. It is not probed if HeartbeatsOnly is set.
	MTU pathmtu.Result
	// Last is the time since the last sign of life, and Daemon that since the last beat of the
	// peer's daemon. A negative value means never.
	Last, Daemon time.Duration
	// Sent are our heartbeats, Beats the peer's, Answers its answers to ours.
	Sent, Beats, Answers uint64
	// Gaps are missing sequence numbers; reordered ones come later and count in Reordered too.
	Gaps, Reordered, Duplicates, Replayed, Forged, Unsolicited, Restarts uint64

	Jitter, LastRTT, MinRTT time.Duration
	// RTT counts round trips: element i those of 2^i ns to 2^(i+1) ns.
	RTT [32]uint32
}

// Usable reports whether the path can carry the cluster's traffic without restriction.
func (p *PathStats) Usable() bool {
	return p.State == detector.Up && !p.HeartbeatsOnly && p.MTU.State != pathmtu.Blocked
}

// FallbackRoute leads to a peer that no heartbeats reach, but that answers a search on a local link.
type FallbackRoute struct {
	Peer      string
	Interface string     // the local one
	Address   netip.Addr // the peer's
}

// Counters count, since Start, the datagrams that belong to no path.
type Counters struct {
	Forged    uint64 // wrong signature
	Foreign   uint64 // of another cluster, or not ours at all
	Malformed uint64
	Misplaced uint64 // arrived on a network or family other than the one they name
	Unknown   uint64 // of a node that is no peer
	Unsent    uint64 // our own that could not be sent
	LateTicks uint64 // times that this machine or process stalled
}
