package clusterops

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// mirrorOutage names the mirrored volumes that no staying node could take over from the named node.
func (r *redundancy) mirrorOutage(name string, staying map[string]bool) string {
	lost := strandedVolumes(r.copies, name, staying)
	if len(lost) == 0 {
		return ""
	}
	return "it has the last current copy of " + listSome(lost) + " among the nodes in service"
}

// lastCopiesOn returns the IDs of the mirrored volumes that have a copy on the node, and no current copy elsewhere.
// That includes a volume whose current copies are unknown, since the node may have the newer one.
func lastCopiesOn(view *elections.View, node string) (ids []string) {
	for id := range view.Mirrors {
		m := view.Mirrors[id]
		elsewhere := func(c records.MirrorCopy) bool { return c.Node != node && m.IsCurrent(c.Node) }
		if m.Copy(node) != nil && !slices.ContainsFunc(m.Copies, elsewhere) {
			ids = append(ids, id)
		}
	}
	return ids
}

// checkNoLastCopy refuses to remove a node that would take the last current copy of a volume with it.
func (svc *Service) checkNoLastCopy(ctx context.Context, node string) error {
	view, err := svc.deps.Membership.View(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	var names []string
	for _, id := range lastCopiesOn(view, node) {
		names = append(names, svc.deps.Volumes.NameOf(id))
	}
	if len(names) == 0 {
		return nil
	}
	return api.Errorf(api.Refused, "node %s has the last current copy of %s", node, listSome(names)).
		WithForceHint(
			"wait until `lunarctl volume list` shows a second current copy; if the node is permanently lost, " +
				"run `lunarctl volume mirror use` first; --force gives up the writes that only this copy has")
}
