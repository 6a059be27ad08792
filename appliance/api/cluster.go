package api

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Cluster describes the cluster as the responding node sees it.
type Cluster struct {
	ID      string   `json:"id,omitempty"` // empty: that node is in no cluster
	Node    string   `json:"node"`         // the responding node
	Address string   `json:"address,omitempty"`
	Leader  string   `json:"leader,omitempty"` // the database's leader
	Voters  int      `json:"voters"`
	Living  int      `json:"living"`           // voters that answer
	Full    bool     `json:"full,omitempty"`   // the database refuses to grow
	Reason  string   `json:"reason,omitempty"` // why the description is incomplete
	Nodes   []Node   `json:"nodes"`            // sorted by name
	Advice  []string `json:"advice,omitempty"` // what to do, in sentences
	Notes   []string `json:"notes,omitempty"`  // only from an init or join: the volumes that cannot be shared yet

	AdviceIDs []string `json:"adviceIds,omitempty"` // a stable ID for each advice, whose problem has the key cluster/ID
}

// Advise appends an advice with its ID.
func (c *Cluster) Advise(id, text string) {
	c.AdviceIDs = append(c.AdviceIDs, id)
	c.Advice = append(c.Advice, text)
}

// Join takes a node into a cluster.
type Join struct {
	Address string `json:"address"` // of a member: host or host:port; may be empty if Token is a join code
	Token   string `json:"token"`
}

// Leave takes a node out of its cluster. With Force it leaves even if initiators are logged in or
// the other nodes do not respond.
type Leave struct {
	Force bool `json:"force,omitempty"`
}

// NewToken requests a single-use join token.
type NewToken struct {
	Seconds int64 `json:"seconds,omitempty"` // lifetime; 0: the default
	Code    bool  `json:"code,omitempty"`    // return a join code, which includes this node's addresses
}

// Token is a join token. It must be kept secret until it is used.
type Token struct {
	Token   string    `json:"token"`
	Expires time.Time `json:"expires"`
}

// Saved describes a saved cluster database.
type Saved struct {
	Cluster  string    `json:"cluster,omitempty"` // empty: the node was in no cluster
	Node     string    `json:"node"`              // the node that wrote it
	Time     time.Time `json:"time"`
	Revision int64     `json:"revision"`
	Bytes    int64     `json:"bytes"`
}

// SavedHeader is the HTTP header that carries a Saved as JSON. The body is the database.
const SavedHeader = "Lunar-Saved"

// Cluster returns the state of the cluster.
func (c *clusterClient) Cluster(ctx context.Context) (Cluster, error) {
	return call[Cluster](ctx, &c.requestSender, http.MethodGet, "/v1/cluster", nil)
}

// InitCluster creates a cluster with this node as its only member.
func (c *clusterClient) InitCluster(ctx context.Context) (Cluster, error) {
	return call[Cluster](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/init", nil)
}

// JoinCluster takes this node into a cluster.
func (c *clusterClient) JoinCluster(ctx context.Context, r Join) (Cluster, error) {
	return call[Cluster](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/join", r)
}

// LeaveCluster takes this node out of its cluster.
func (c *clusterClient) LeaveCluster(ctx context.Context, r Leave) error {
	return c.do(ctx, http.MethodPost, "/v1/cluster/leave", r, nil)
}

// ShutDown asks for an orderly stop of all nodes.
type ShutDown struct {
	Force    bool `json:"force,omitempty"`    // disconnect the hosts that are logged in
	PowerOff bool `json:"powerOff,omitempty"` // power the machines off too
}

// Stopped is the result of a shutdown of the cluster.
type Stopped struct {
	Node   string   `json:"node"`            // the responding node, which stops after its response
	Others []string `json:"others"`          // the nodes that have unmounted their volumes and left in order
	Notes  []string `json:"notes,omitempty"` // about the nodes that have not, in sentences
}

// ShutDownCluster stops all nodes in order.
func (c *clusterClient) ShutDownCluster(ctx context.Context, r ShutDown) (Stopped, error) {
	return call[Stopped](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/shutdown", r)
}

// NewToken creates a single-use join token.
func (c *clusterClient) NewToken(ctx context.Context, r NewToken) (Token, error) {
	return call[Token](ctx, &c.requestSender, http.MethodPost, "/v1/cluster/token", r)
}

// SaveCluster writes the cluster's database, secrets included, to w.
func (c *clusterClient) SaveCluster(ctx context.Context, w io.Writer) (Saved, error) {
	var s Saved
	err := c.receive(ctx, http.MethodGet, "/v1/cluster/save", nil, func(resp *http.Response) error {
		if err := json.Unmarshal([]byte(resp.Header.Get(SavedHeader)), &s); err != nil {
			return Errorf(Failed, "the node's answer cannot be read: %v", err)
		}
		n, err := io.Copy(w, resp.Body)
		if err == nil && n != s.Bytes {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return Errorf(Failed, "the database download is incomplete, %d of %d bytes: %v", n, s.Bytes, err).
				WithHint("try again")
		}
		return nil
	})
	return s, err
}

// NodeState summarizes a node's condition.
type NodeState string

// The states of a node.
const (
	NodeUp       NodeState = "Up"
	NodeDraining NodeState = "Draining" // asked to drain, but still coordinates volumes
	NodeDrained  NodeState = "Drained"  // asked to drain, and coordinates nothing
	NodeLeaving  NodeState = "Leaving"  // it hands its vote over to leave
	NodeSilent   NodeState = "Silent"   // present, but the responding node cannot reach it
	NodeDown     NodeState = "Down"     // not present in the cluster
)

// Node is a member of the cluster.
type Node struct {
	Name        string    `json:"name"`
	Number      uint16    `json:"number,omitempty"` // for reservation keys
	State       NodeState `json:"state"`
	Role        string    `json:"role"` // node or witness
	Vote        string    `json:"vote"` // voter, learner or client of the database
	Leader      bool      `json:"leader,omitempty"`
	Address     string    `json:"address,omitempty"`
	Portals     []string  `json:"portals,omitempty"`
	Answers     bool      `json:"answers"`               // the responding node reaches it
	Present     bool      `json:"present"`               // it has a session with the cluster
	Incarnation uint64    `json:"incarnation,omitempty"` // of that session
	Draining    bool      `json:"draining,omitempty"`
	Maintenance bool      `json:"maintenance,omitempty"` // drained within the last day, so its absence raises no alert
	Coordinates int       `json:"coordinates"`           // number of volumes
	Joined      time.Time `json:"joined,omitzero"`
	Features    []string  `json:"features,omitempty"` // in a cluster: what it could do in its last session
}

// NodePath describes a node's access to a volume.
type NodePath struct {
	Volume      string `json:"volume"`
	Path        bool   `json:"path"` // the node reaches the LUN
	Coordinates bool   `json:"coordinates"`

	// For a mirrored volume, Path means that the node has a current copy from which it could serve.
	Mirrored bool `json:"mirrored,omitempty"`
}

// NodeDetail is a node with its access to each volume, for `node show`.
type NodeDetail struct {
	Node
	Volumes []NodePath `json:"volumes"`
	Outages []string   `json:"outages,omitempty"` // what would fail if the node stopped now
}

// NotSpare returns the refusal to stop a node that has such NodeDetail.Outages.
func NotSpare(node string, outages []string) *Error {
	return Errorf(Refused, "node %s cannot be stopped without an outage: %s", node, strings.Join(outages, "; ")).
		WithForceHint("restore the redundancy first, or use --force to accept an outage")
}

// Drained is the result of draining a node.
type Drained struct {
	Node  string   `json:"node"`
	Moved []string `json:"moved"`          // volumes that others coordinate now
	Stay  []string `json:"stay,omitempty"` // volumes that no other node can take
}

// Evicted is the result of evicting a node.
type Evicted struct {
	Node   string   `json:"node"`
	Fenced []string `json:"fenced"`          // volumes, each with the proof
	Notes  []string `json:"notes,omitempty"` // what was not proven, in sentences
}

// Nodes lists the members of the cluster, ordered by name; a node in no cluster is the only one.
func (c *clusterClient) Nodes(ctx context.Context) ([]Node, error) {
	return call[[]Node](ctx, &c.requestSender, http.MethodGet, "/v1/nodes", nil)
}

// Node returns the details of a node.
func (c *clusterClient) Node(ctx context.Context, name string) (NodeDetail, error) {
	return call[NodeDetail](ctx, &c.requestSender, http.MethodGet, nodePath(name), nil)
}

// DrainNode moves a node's volumes to others and keeps it from coordinating. It refuses if a stop of the node
// would cause an outage.
func (c *clusterClient) DrainNode(ctx context.Context, name string) (Drained, error) {
	return call[Drained](ctx, &c.requestSender, http.MethodPost, nodePath(name)+"/drain", nil)
}

// ForceDrainNode is DrainNode without the check for an outage.
func (c *clusterClient) ForceDrainNode(ctx context.Context, name string) (Drained, error) {
	return call[Drained](ctx, &c.requestSender, http.MethodPost, nodePath(name)+"/drain?force=true", nil)
}

// ResumeNode lets a node coordinate again.
func (c *clusterClient) ResumeNode(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodPost, nodePath(name)+"/resume", nil, nil)
}

// Fenced is the result of fencing a node.
type Fenced struct {
	Node    string   `json:"node"`
	Volumes []string `json:"volumes"` // each with the proof
}

// FenceNode fences a node from all volumes at once. The node stays a member. force is needed while it is alive.
func (c *clusterClient) FenceNode(ctx context.Context, name string, force bool) (Fenced, error) {
	path := nodePath(name) + "/fence?force=" + strconv.FormatBool(force)
	return call[Fenced](ctx, &c.requestSender, http.MethodPost, path, nil)
}

// EvictNode fences a node and takes it out of the cluster; force is needed while it lives, or while
// fencing is not proven.
func (c *clusterClient) EvictNode(ctx context.Context, name string, force bool) (Evicted, error) {
	return call[Evicted](ctx, &c.requestSender, http.MethodDelete, nodePath(name)+"?force="+strconv.FormatBool(force), nil)
}

func nodePath(name string) string { return "/v1/nodes/" + url.PathEscape(name) }
