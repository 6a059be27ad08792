package api

import (
	"context"
	"net/http"
	"time"
)

// Health is the condition of a cluster, or the severity of a problem.
type Health string

// The values of Health, the best first.
const (
	HealthOK       Health = "ok"
	HealthNotice   Health = "notice"   // worth knowing
	HealthWarning  Health = "warning"  // it works, with less safety or speed
	HealthCritical Health = "critical" // something does not work, or is about to fail
)

// Problem is a condition that needs an administrator's attention.
type Problem struct {
	Health Health `json:"health"`
	About  string `json:"about"`            // volume, node, target or another object
	Text   string `json:"text"`             // what is wrong
	Advice string `json:"advice,omitempty"` // what to do
	Key    string `json:"key,omitempty"`    // stays while it lasts; similar problems share one

	Kind string      `json:"kind,omitempty"` // such as node-down; the manual lists them
	Page ConsolePage `json:"page,omitempty"` // where the console deals with it

	Impact string `json:"impact,omitempty"` // the consequence; empty for a notice
}

// ConsolePage is a page of the web console.
type ConsolePage string

// The values of ConsolePage.
const (
	PageCluster  ConsolePage = "map" // the nodes and networks
	PageVolumes  ConsolePage = "volumes"
	PageImages   ConsolePage = "images"
	PageTargets  ConsolePage = "targets"
	PageTarget   ConsolePage = "target"     // the target that the problem is about
	PageBackups  ConsolePage = "protection" // schedules and restore points
	PageEvents   ConsolePage = "events"
	PageSettings ConsolePage = "settings"
	PageAlerts   ConsolePage = "alerts"      // the alert channels
	PageTokens   ConsolePage = "tokens"      // the API tokens
	PageReplicas ConsolePage = "replication" // sites and replicas
)

// Status is the health of a cluster at a glance, as one node sees it.
type Status struct {
	Node     string    `json:"node"` // the responding node
	Time     time.Time `json:"time"`
	Health   Health    `json:"health"`   // of the worst problem
	Problems []Problem `json:"problems"` // the worst first

	Nodes     int   `json:"nodes"`
	NodesUp   int   `json:"nodesUp"`
	Volumes   int   `json:"volumes"`
	Size      int64 `json:"size"` // bytes of all volumes
	Free      int64 `json:"free"`
	Images    int   `json:"images"`
	Promised  int64 `json:"promised"` // total size of the images; thin ones may exceed Size
	Targets   int   `json:"targets"`
	LUNs      int   `json:"luns"`
	Sessions  int   `json:"sessions"` // of initiators
	JobsUnder []Job `json:"jobs"`     // long operations under way

	Uncounted []string `json:"uncounted,omitempty"` // volumes that Node cannot use; the sizes and Images lack them
	Silent    []string `json:"silent,omitempty"`    // nodes that did not answer; Sessions or IO lacks them
	Witness   bool     `json:"witness,omitempty"`   // Node is one, and knows no volume, image or target

	Snapshots []SnapshotSpace `json:"snapshots,omitempty"` // of the volumes that have some and answer in time
	Replicas  []Replica       `json:"replicas,omitempty"`  // without their points

	Mirrors []MirroredVolume `json:"mirrors,omitempty"`

	Silenced map[string]Silence `json:"silenced,omitempty"` // the acknowledged and muted problems, by key

	IO *Rates `json:"io,omitempty"` // of all nodes during StatusWindow; nil: unknown
}

// StatusWindow is how long Status measures the I/O.
const StatusWindow = 300 * time.Millisecond

// Status returns the cluster's health, capacity and load.
func (c *monitorClient) Status(ctx context.Context) (Status, error) {
	return call[Status](ctx, &c.requestSender, http.MethodGet, "/v1/status", nil)
}
