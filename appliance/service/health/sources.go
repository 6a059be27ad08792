package health

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// NodeSource returns problems of this node itself, from memory. Their keys begin with "node/NAME/", and their texts
// name the node: other nodes show them unchanged.
type NodeSource func() []api.Problem

// ClusterSource returns problems that every node can see, and the prefixes of the keys that it cannot judge now.
type ClusterSource func(context.Context) (problems []api.Problem, unknown []string)

// Sources are the services that judge their own subject.
type Sources struct {
	Node     []NodeSource
	Cluster  []ClusterSource
	Forecast Forecast // may be nil
	// Backups returns the problems with the backups of the images. It may be nil.
	Backups func(ctx context.Context, images []api.Image) ([]api.Problem, error)
}

func (a *statusBuilder) nodeSources(sources []NodeSource) {
	for _, source := range sources {
		a.Problems = append(a.Problems, source()...)
	}
}

// keepProblemsOfAbsentNodes marks what only a node itself can report as unknown while the node is down. Otherwise each
// restart would end its alerts and raise them again.
func (a *statusBuilder) keepProblemsOfAbsentNodes() {
	for _, node := range a.down {
		a.unknown = append(a.unknown, problemkind.NodeKeyPrefixes(node)...)
	}
}

func (a *statusBuilder) clusterSources(ctx context.Context, sources []ClusterSource) {
	if slices.Contains(a.unknown, allKeys) {
		return
	}
	for _, source := range sources {
		limited, cancel := context.WithTimeout(ctx, problemQueryLimit)
		problems, unknown := source(limited)
		cancel()
		a.Problems = append(a.Problems, problems...)
		a.unknown = append(a.unknown, unknown...)
	}
}

// excuseDrainedNodes turns the lost SAN paths of a drained node into a notice: work on its cables alerts nobody.
func (a *statusBuilder) excuseDrainedNodes() {
	for i, p := range a.Problems {
		node := named(p.About)
		excused := problemkind.SANPathsDrained
		if p.Key == problemkind.SANPortal.Key(node) {
			excused = problemkind.SANPortalDrained
		} else if p.Key != problemkind.SANPaths.Key(node) {
			continue
		}
		drained := problemkind.NodeDrained.Key(node)
		if slices.ContainsFunc(a.Problems, func(o api.Problem) bool { return o.Key == drained }) {
			a.Problems[i] = excused.Newf(node, "%s", p.Text)
		}
	}
}
