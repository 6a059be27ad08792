package machines

import (
	"context"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/maintenance"
	"lunar/appliance/machine/support"
	"lunar/appliance/node/peers"
	"lunar/netft"
)

// The calls between nodes.
var (
	describeCall = peers.Route[struct{}, api.Machine]{Path: "/node/v1/machine/describe"}
	supportCall  = peers.Route[struct{}, []support.File]{Path: "/node/v1/machine/support"}
)

const (
	describeTimeout = 10 * time.Second
	collectTimeout  = time.Minute // for one node's part of a support bundle
	collectBatch    = 4           // nodes whose parts are in memory at once
)

// Diagnostics describes machines and collects support bundles. It needs no quorum.
type Diagnostics struct {
	Relay      *Relay
	Socket     string // of this node's control API
	Heartbeats func(context.Context) (api.Heartbeats, error)

	bundling sync.Mutex
}

// RegisterPeerRoutes serves this node's description and its part of a support bundle.
func (d *Diagnostics) RegisterPeerRoutes(mux *http.ServeMux) {
	describeCall.Serve(d.Relay.Peers, mux, d.describeLocal)
	supportCall.Serve(d.Relay.Peers, mux, d.collectLocal)
}

// Machine serves GET /v1/nodes/{node}/machine.
func (d *Diagnostics) Machine(ctx context.Context, node string) (api.Machine, error) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	return callMember(ctx, d.Relay.Peers, node, describeCall, struct{}{})
}

func (d *Diagnostics) describeLocal(ctx context.Context, none struct{}) (api.Machine, error) {
	m, err := maintenance.Describe.Call(ctx, d.Relay.Local, none)
	if err != nil {
		return m, err
	}
	m.Node = d.Relay.Node
	m.Version = api.BuildVersion().Version
	beats, err := d.Heartbeats(ctx)
	m.Heartbeats = map[string]string{netft.MethodKernel: "ebpf", netft.MethodSocket: "sockets"}[beats.Method]
	m.HeartbeatFallback = beats.Fallback
	return m, err
}

// SupportBundle writes the bundle of a node, or of all nodes, to the writer that begin returns.
func (d *Diagnostics) SupportBundle(ctx context.Context, node string, begin func(fileName string) io.Writer) error {
	nodes, err := d.selectNodes(node)
	if err != nil {
		return err
	}
	if !d.bundling.TryLock() {
		return api.Errorf(api.Busy, "node %s is already collecting a support bundle", d.Relay.Node)
	}
	defer d.bundling.Unlock()
	archive := support.NewArchive(begin(support.FileName()))
	for batch := range slices.Chunk(nodes, collectBatch) {
		parts := make([][]support.File, len(batch))
		var all sync.WaitGroup
		for i, name := range batch {
			all.Go(func() { parts[i] = d.collect(ctx, name) })
		}
		all.Wait()
		for i, name := range batch {
			if err := archive.Add(name, parts[i]); err != nil {
				return err
			}
		}
	}
	return archive.Close()
}

func (d *Diagnostics) selectNodes(node string) ([]string, error) {
	if node != "" && node != d.Relay.Node {
		_, err := d.Relay.Peers.Member(node)
		return []string{node}, err
	}
	nodes := []string{d.Relay.Node}
	if node == "" {
		for _, member := range d.Relay.Peers.Members() {
			nodes = append(nodes, member.Name)
		}
	}
	return nodes, nil
}

func (d *Diagnostics) collect(ctx context.Context, node string) []support.File {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	files, err := callMember(ctx, d.Relay.Peers, node, supportCall, struct{}{})
	if err != nil {
		return []support.File{support.Failure(support.WholeNode, err)}
	}
	return files
}

func (d *Diagnostics) collectLocal(ctx context.Context, none struct{}) ([]support.File, error) {
	client := api.NewClient(d.Socket)
	defer client.Close()
	state := make(chan []support.File, 1)
	go func() { state <- support.Daemon(ctx, client) }()
	files, err := support.Collect.Call(ctx, d.Relay.Local, none)
	if err != nil {
		files = []support.File{support.Failure("system", err)}
	}
	return append(files, <-state...), nil
}
