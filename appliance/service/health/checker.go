package health

import (
	"context"

	"lunar/appliance/api"
)

// Checker judges the cluster by what these functions report, which are those of the API's calls.
type Checker struct {
	Node     string // this node's name
	Cluster  func(context.Context) (api.Cluster, error)
	Nodes    func(context.Context) ([]api.Node, error)
	Networks func(context.Context) (api.Networks, error)
	Volumes  func(context.Context) ([]api.Volume, error)
	Images   func(ctx context.Context, volume string) ([]api.Image, error)
	Targets  func(context.Context) ([]api.Target, error)
	Sessions func(context.Context) (api.Sessions, error)
	Jobs     func(context.Context) ([]api.Job, error)
	Top      func(context.Context, api.TopQuery) (api.Top, error) // nil: the load is not measured
	Alerts   Alerts                                               // may be nil

	VolumeDetails  func(context.Context) []api.VolumeDetail                        // may be nil
	SnapshotSpaces func(ctx context.Context, volumes []string) []api.SnapshotSpace // may be nil
	Replicas       func(context.Context) ([]api.Replica, error)                    // may be nil

	Sources Sources
}

// Alerts knows the problems that nothing else on this node shows.
type Alerts interface {
	// StoredProblems returns the problems that are recorded in the cluster database.
	StoredProblems(ctx context.Context) ([]api.Problem, error)
	// Silences returns the acknowledgements and mutes that are in effect.
	Silences(ctx context.Context) ([]api.Silence, error)
	// PeerProblems returns the result of LocalProblems on the other nodes.
	PeerProblems(ctx context.Context) []api.Problem
}
