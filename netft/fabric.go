package netft

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/detector"
	"lunar/netft/heartbeat"
	"lunar/netft/link"
	"lunar/netft/network"
	"lunar/netft/route"
)

// Fabric is a running node's cluster network. All methods may be called from any goroutine.
type Fabric struct {
	o          Options
	log        *slog.Logger
	method     string
	noTCX      bool
	kernel     *kernel.Heartbeat // nil if the sockets timestamp heartbeats
	heartbeats *heartbeat.Service
	links      *link.Watcher
	routes     *route.Manager // nil: no cluster address
	cancel     context.CancelFunc
	done       chan struct{}
	wakeup     chan struct{} // wakes the worker; capacity 1

	saveMu sync.Mutex // serializes writes of the StateFile

	// These belong to the worker, and to Start before the worker runs.
	planIncomplete bool                   // the heartbeat service did not accept the whole plan
	loggedErrors   map[string]string      // the last logged error, by message
	blocked        map[detector.Path]bool // the black holes that were reported

	detectorMu sync.Mutex // guards the fields of this group; held for microseconds only
	detector   *detector.Detector
	stamps     []detector.Stamp
	waiting    []detector.Verdict // for the worker
	lost       int                // verdicts that did not fit

	mu        sync.Mutex // guards all below
	own       []network.Interface
	peers     []Peer
	settings  []network.Setting
	changed   bool // own, peers or settings are newer than view and plan
	view      network.View
	plan      heartbeatPlan
	chosen    map[uint16]routeChoice
	fallbacks []FallbackRoute
	closed    bool
}

// SparePs is what a program with a Fabric should add to GOMAXPROCS. Despite its priority, the heartbeat thread needs a P
// after each sleep. When other processes occupy the processors, ordinary threads hold their Ps while they wait to run.
// Spare Ps help a program with few runnable goroutines; only heartbeats in the kernel are independent of the runtime.
const SparePs = 2

// Start begins to watch interfaces, send heartbeats and maintain routes in the network namespace of
// the calling thread. The context bounds only the start.
func Start(ctx context.Context, o Options) (*Fabric, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.Profile = o.Profile.WithDefaults()
	if o.Port == 0 {
		o.Port = Port
	}
	if o.Log == nil {
		o.Log = slog.Default()
	}
	d, err := detector.New(detector.Options{Profile: o.Profile, Tick: o.Profile.Interval / 8})
	if err != nil {
		return nil, err
	}
	f := &Fabric{
		o: o, log: o.Log, detector: d, wakeup: make(chan struct{}, 1), done: make(chan struct{}),
		chosen: map[uint16]routeChoice{}, changed: true, loggedErrors: map[string]string{},
	}
	f.loadState()
	if err := f.startParts(ctx); err != nil {
		return nil, errors.Join(err, f.stopParts())
	}
	return f, nil
}

// loadState loads the peers and settings of the last run.
func (f *Fabric) loadState() {
	s, err := readState(f.o.StateFile)
	if err != nil {
		f.log.Warn("cannot read the saved peer list: waiting for the cluster database", "error", err)
		return
	}
	f.peers, f.settings = s.Peers, s.Settings
}

func (f *Fabric) startParts(ctx context.Context) error {
	var err error
	if f.o.Cluster.IsValid() {
		if f.routes, err = route.Start(f.o.Cluster, f.log); err != nil { //nolint:contextcheck // the Manager outlives the start
			return err
		}
	}
	f.loadKernel()
	o := heartbeat.Options{
		Number: f.o.Number, Incarnation: f.o.Incarnation, Key: f.o.Key, Port: f.o.Port, Interval: f.o.Profile.Interval,
		Log: f.log, Judge: f.judge, Changed: f.wake,
	}
	if f.kernel != nil {
		o.Kernel = f.kernel
	}
	if f.heartbeats, err = heartbeat.Start(o); err != nil {
		return err
	}
	own, cancel := context.WithCancel(context.WithoutCancel(ctx))
	f.cancel = cancel
	if f.links, err = link.Watch(own, f.log, f.linksChanged); err != nil {
		f.links = nil // closed already
		return err
	}
	if !f.updatePlan(false) {
		f.wake()
	}
	go f.run(own)
	return nil
}

// loadKernel loads the BPF programs that timestamp and answer heartbeats, if possible.
func (f *Fabric) loadKernel() {
	f.method = MethodSocket + ": switched off"
	if !f.o.BPF {
		f.unpin()
		return
	}
	if f.o.Port != Port {
		f.method = fmt.Sprintf("%s: the kernel's programs know port %d only", MethodSocket, Port)
		f.log.Warn("heartbeats are stamped by socket", "why", f.method)
		return
	}
	o := kernel.Options{
		Number: f.o.Number, Incarnation: f.o.Incarnation, Keys: [][kernel.KeySize]byte{f.o.Key}, Pin: f.o.Pin,
		Tick: min(max(f.o.Profile.Interval/4, kernel.MinTick), kernel.DefaultTick),
	}
	h, err := kernel.Load(o)
	if errors.Is(err, kernel.ErrNotPinned) {
		f.log.Info("the heartbeat eBPF programs are not pinned: if this process is killed, the node appears down",
			"error", err)
		o.Pin = ""
		h, err = kernel.Load(o)
	}
	if err != nil {
		f.method = MethodSocket + ": " + err.Error()
		f.noTCX = errors.Is(err, kernel.ErrNoTCX)
		f.log.Warn("heartbeats are stamped by socket, not by eBPF: while lunard is not running, the node appears down",
			"error", err)
		return
	}
	f.kernel, f.method = h, MethodKernel
}

// unpin removes the BPF programs of an earlier process, which nothing would maintain.
func (f *Fabric) unpin() {
	if f.o.Pin == "" {
		return
	}
	if err := kernel.Unpin(f.o.Pin); err != nil && !errors.Is(err, kernel.ErrNotPinned) {
		f.log.Warn("the kernel may still answer heartbeats", "error", err)
	}
}

// Close stops the Fabric, removes the routes and the cluster address, and waits for its goroutines.
func (f *Fabric) Close() error {
	f.mu.Lock()
	if f.closed {
		f.mu.Unlock()
		return nil
	}
	f.closed = true
	f.mu.Unlock()
	f.cancel()
	<-f.done
	return f.stopParts()
}

// stopParts stops the parts that were started.
func (f *Fabric) stopParts() error {
	var errs []error
	if f.cancel != nil {
		f.cancel()
	}
	if f.links != nil {
		f.links.Close()
	}
	if f.heartbeats != nil {
		errs = append(errs, f.heartbeats.Close())
	}
	if f.kernel != nil {
		errs = append(errs, f.kernel.Close())
	}
	if f.routes != nil {
		errs = append(errs, f.routes.Close())
	}
	return errors.Join(errs...)
}

// SetPeers replaces the peers and saves them in the StateFile. The error reports a failed save or
// names unusable peers; the other peers take effect regardless.
func (f *Fabric) SetPeers(peers []Peer) error {
	good, bad := f.usablePeers(peers)
	if !f.change(func() { f.peers = good }) {
		return errors.Join(ErrClosed, bad)
	}
	return errors.Join(bad, f.saveState())
}

// change runs do under mu and wakes the worker. It returns false after Close.
func (f *Fabric) change(do func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return false
	}
	do()
	f.changed = true
	f.wake()
	return true
}

// saveState writes the StateFile without holding mu.
func (f *Fabric) saveState() error {
	f.saveMu.Lock()
	defer f.saveMu.Unlock()
	f.mu.Lock()
	s := savedState{Peers: f.peers, Settings: f.settings, Own: ownAddresses(f.view, f.o.Number)}
	f.mu.Unlock()
	return writeState(f.o.StateFile, s)
}

func (f *Fabric) usablePeers(peers []Peer) (good []Peer, bad error) {
	var errs []error
	seen := map[uint16]bool{f.o.Number: true}
	for _, p := range peers {
		switch {
		case p.Number == 0 || seen[p.Number]:
			errs = append(errs, fmt.Errorf("netft: node %s has the number %d, which is not available: the "+
				"node is not monitored", p.Name, p.Number))
		case len(good) == MaxPeers:
			errs = append(errs, fmt.Errorf("netft: node %s is not monitored: the limit is %d peers", p.Name, MaxPeers))
		default:
			seen[p.Number] = true
			good = append(good, p)
		}
	}
	return good, errors.Join(errs...)
}

// SetSettings replaces the cluster's network settings and saves them in the StateFile.
func (f *Fabric) SetSettings(settings []network.Setting) {
	if !f.change(func() { f.settings = slices.Clone(settings) }) {
		return
	}
	if err := f.saveState(); err != nil {
		f.log.Warn("the networks' settings could not be stored for the next start", "error", err)
	}
}

func (f *Fabric) linksChanged(own []network.Interface) {
	f.change(func() { f.own = own })
}

func (f *Fabric) wake() {
	select {
	case f.wakeup <- struct{}{}:
	default:
	}
}

// Interfaces returns this node's interfaces.
func (f *Fabric) Interfaces() []network.Interface {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.own)
}

// Networks returns the networks of all known nodes, sorted by name.
func (f *Fabric) Networks() []network.Network { return f.View().Networks }

// View returns the networks, the settings to store and the warnings. The caller must not modify it.
func (f *Fabric) View() network.View {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.view
}

// Method returns MethodKernel, or MethodSocket followed by why the kernel does not stamp.
func (f *Fabric) Method() string { return f.method }

// NoTCX reports whether the method is MethodSocket because the kernel is too old.
func (f *Fabric) NoTCX() bool { return f.noTCX }

// remote returns the destination of a path's heartbeats, which is also its route's next hop.
func (f *Fabric) remote(p detector.Path) netip.Addr { return f.heartbeats.Remote(p) }

// The worker's delay before a retry starts at minRetryDelay and doubles up to maxRetryDelay.
const (
	minRetryDelay = 500 * time.Millisecond
	maxRetryDelay = 10 * time.Second
)
