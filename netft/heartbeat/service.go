package heartbeat

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/internal/netns"
	"lunar/netft/locate"
)

// MaxPaths bounds the paths of a Service.
const MaxPaths = kernel.MaxPaths

// maxRetired bounds the removed paths whose sequence numbers are remembered.
const maxRetired = 8 * MaxPaths

// ticksPerInterval is the number of ticks over which an interval's beats are spread. The ticks are the largest
// part of an idle node's processor time.
const ticksPerInterval = detector.TicksPerInterval

// KernelStamper timestamps and answers heartbeats in the kernel. bpf/heartbeat implements it.
type KernelStamper interface {
	Attach(ifindex int, network uint16) error
	Detach(ifindex int) error
	SetPaths([]kernel.Path) error
	Stamps(to []kernel.Stamp) []kernel.Stamp
	Node() kernel.Node
}

// Options configure a Service.
type Options struct {
	Number      uint16
	Incarnation uint64
	Key         [beat.KeySize]byte
	Port        uint16
	Interval    time.Duration // between two beats of a path
	Kernel      KernelStamper // nil to use only the sockets
	Log         *slog.Logger
	// Judge is called by the thread at each tick, after the sockets were read, with the stamps of
	// all paths. It must not block or retain the stamps.
	Judge func(detector.Tick, []kernel.Stamp)
	// Changed is called by the thread when the result of PathMTU or Located has changed. It must not
	// block or call the Service.
	Changed func()
}

// Validate checks the options.
func (o *Options) Validate() error {
	switch {
	case o.Number == 0 || o.Incarnation == 0:
		return fmt.Errorf("heartbeat: number %d and incarnation %d: neither may be 0", o.Number, o.Incarnation)
	case o.Port == 0:
		return errors.New("heartbeat: no port")
	case o.Interval < detector.MinInterval:
		return fmt.Errorf("heartbeat: an interval of %v: give %v or more", o.Interval, detector.MinInterval)
	case o.Judge == nil || o.Changed == nil || o.Log == nil:
		return errors.New("heartbeat: Judge, Changed and Log are required")
	}
	return nil
}

// Interface is a local interface that carries heartbeats.
type Interface struct {
	Index   int
	Name    string
	Network uint16
	// IPv4 and IPv6 are set if it has an address of that family.
	IPv4, IPv6 bool
	// Addresses are those from which it may answer a search.
	Addresses []netip.Prefix
}

// PathTarget is the destination of a path's heartbeats.
type PathTarget struct {
	detector.Path
	Interface int // index of the local interface
	// Remote is the peer's address, without a zone.
	Remote netip.Addr
	// MTU is the size of the probes that check the path for a black hole, or 0 for none.
	MTU int
}

// Counters count the datagrams that belong to no path.
type Counters struct {
	Forged, Foreign, Malformed, Misplaced, Unknown uint64
	// LateTicks counts late ticks of the thread or the kernel. Unsent counts failed sends.
	LateTicks, Unsent uint64
}

// Service sends and receives heartbeats until it is closed.
type Service struct {
	o        Options
	key      beat.Key
	probeKey beat.Key
	ns       *netns.Namespace
	closing  atomic.Bool
	done     chan struct{}

	setMu sync.Mutex // serializes Set and guards attached
	// attached maps the interfaces on which the kernel stamps to their networks.
	attached map[int]uint16

	mu            sync.Mutex // guards all below
	sockets       map[socketKey]*udpSocket
	paths         []*pathState // in the order of Set
	byPath        map[detector.Path]*pathState
	retired       map[detector.Path]uint64 // last sequence numbers of removed paths
	inKernel      map[kernel.Path]bool     // stamped by the kernel
	counters      Counters
	drained       time.Duration // when the sockets were last empty
	lateTick      time.Duration // the kernel's last known late tick
	kernelTick    time.Duration // the kernel's last known tick
	tickIndex     int
	nonce         uint64                 // last used by a notice
	notices       map[uint16]uint64      // the last notice's sequence, by peer
	carrierLosses []detector.CarrierLoss // for the next tick
	finder        locate.Finder
	locateByIPv4  bool
	buffer        []byte
	padded        []byte // for sealProbe; all zeroes after the message
	oob           []byte
	poller        socketPoller
	scratch       []kernel.Stamp
	stamps        []kernel.Stamp // the thread's buffer for Judge
}

// socketKey identifies a socket by interface index and IP family.
type socketKey struct {
	index  int
	family detector.Family
}

// Start starts the thread. It has no paths until Set is called.
func Start(o Options) (*Service, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	ns, err := netns.Current()
	if err != nil {
		return nil, fmt.Errorf("heartbeat: %w", err)
	}
	h := &Service{
		o: o, key: beat.NewKey(o.Key), probeKey: probeKey(o.Key), ns: ns, done: make(chan struct{}), attached: map[int]uint16{},
		sockets: map[socketKey]*udpSocket{}, byPath: map[detector.Path]*pathState{},
		retired: map[detector.Path]uint64{}, inKernel: map[kernel.Path]bool{},
		notices: map[uint16]uint64{}, buffer: make([]byte, maxDatagram), oob: make([]byte, 128),
	}
	go h.run()
	return h, nil
}

// Close stops the thread, waits, and closes the sockets.
func (h *Service) Close() error {
	h.closing.Store(true)
	<-h.done
	h.setMu.Lock()
	defer h.setMu.Unlock()
	h.mu.Lock()
	defer h.mu.Unlock()
	var errs []error
	for at, s := range h.sockets {
		errs = append(errs, s.close())
		delete(h.sockets, at)
	}
	for index := range h.attached {
		errs = append(errs, h.o.Kernel.Detach(index))
		delete(h.attached, index)
	}
	return errors.Join(append(errs, h.ns.Close())...)
}

// Stamps appends the stamps of all paths to to, using the kernel's for the paths that it handles.
func (h *Service) Stamps(to []kernel.Stamp) []kernel.Stamp {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.paths {
		if !h.inKernel[p.stamp.Path] {
			to = append(to, p.stamp)
		}
	}
	if h.o.Kernel == nil {
		return to
	}
	h.scratch = h.o.Kernel.Stamps(h.scratch[:0])
	for i := range h.scratch {
		if s := &h.scratch[i]; h.inKernel[s.Path] {
			to = append(to, *s)
		}
	}
	return to
}

// Remote returns the current destination of a path: the configured address or, if that stopped
// answering, the source of the peer's beats.
func (h *Service) Remote(p detector.Path) netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	if path := h.byPath[p]; path != nil {
		return path.remote
	}
	return netip.Addr{}
}

// Counters returns the sums of the sockets' and the kernel's counters.
func (h *Service) Counters() Counters {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.counters
	if h.o.Kernel != nil {
		n := h.o.Kernel.Node()
		c.Forged, c.Malformed, c.Misplaced = c.Forged+n.Forged, c.Malformed+n.Malformed, c.Misplaced+n.Misplaced
		c.LateTicks += n.LateTicks // foreign and unknown datagrams are counted by the sockets
	}
	return c
}

func kernelPath(p detector.Path) kernel.Path {
	return kernel.Path{Peer: p.Peer, Network: p.Network, Family: kernel.Family(p.Family)}
}

func detectorPath(p kernel.Path) detector.Path {
	return detector.Path{Peer: p.Peer, Network: p.Network, Family: detector.Family(p.Family)}
}

// DetectorStamp converts a stamp for the detector. It omits the times of an incarnation that no
// answer has confirmed, since its beats may be a replay.
func DetectorStamp(s *kernel.Stamp) detector.Stamp {
	out := detector.Stamp{Path: detectorPath(s.Path), Gaps: s.Gaps - min(s.Reordered, s.Gaps)}
	if s.Confirmed {
		out.Seen, out.Heard = max(s.LastBeat, s.LastAnswer), s.LastAnswer
		out.Daemon, out.Incarnation = s.Daemon, s.Incarnation
	}
	return out
}
