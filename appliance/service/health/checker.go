package health

import (
	"context"
	"time"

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
	Waiting  func(context.Context) ([]api.WaitingSetup, error) // may be nil
	Jobs     func(context.Context) ([]api.Job, error)
	Top      func(context.Context, api.TopQuery) (api.Top, error) // nil: the load is not measured
	Alerts   Alerts                                               // may be nil

	VolumeDetails  func(context.Context) []api.VolumeDetail                        // may be nil
	SnapshotSpaces func(ctx context.Context, volumes []string) []api.SnapshotSpace // may be nil
	Backups        BackupJudge                                                     // may be nil

	StalledSnapshots func() []api.Snapshot       // on the volumes that this node coordinates; may be nil
	AwaitedNodes     func() map[string]time.Time // until when this node waits for each to boot; may be nil
	Replicas         ReplicaJudge                // may be nil
	Moves            MoveJudge                   // may be nil

	Sources Sources
}

// BackupJudge returns the problems with the backups of those images. It asks no destination.
type BackupJudge func(ctx context.Context, images []api.Image) ([]api.Problem, error)

// Alerts knows the problems that nothing else on this node shows.
type Alerts interface {
	// StoredProblems returns the problems that are recorded in the cluster database.
	StoredProblems(ctx context.Context) ([]api.Problem, error)
	// PeerProblems returns the result of LocalProblems on the other nodes.
	PeerProblems(ctx context.Context) []api.Problem
}
