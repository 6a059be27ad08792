package daemon

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// olderNodeProblems reports the running nodes that are refused a volume because of its copy-before-write snapshots.
func (d *Daemon) olderNodeProblems(ctx context.Context) (problems []api.Problem, unknown []string) {
	p := d.parts
	for _, member := range p.peers.Present() {
		if p.peers.RequireOf(ctx, member, api.FeatureCopyBeforeWrite) == nil {
			continue
		}
		for _, v := range p.volumes.All() {
			if record := v.Record(); record.HasChains {
				subject := problemkind.Subject{Name: record.Name, ID: member.Name}
				problems = append(problems, problemkind.NodeTooOld.Newf(subject,
					"node %s cannot use volume %s: its release lacks copy-before-write snapshots", member.Name, record.Name))
			}
		}
	}
	return problems, nil
}
