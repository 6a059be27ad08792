package export

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
)

// retiredRefusal explains why a disk does not get a retired number.
func retiredRefusal(e *records.RetiredError, target string) error {
	const hint = "%s; or, once every host has deleted its device for the old disk, use --reuse: " +
		"a host that still has that device corrupts the new disk"
	switch {
	case e.Exhausted:
		return api.Errorf(api.Full, "all free LUN numbers of %s are retired; LUN %d has been retired longest",
			target, e.Number).WithHint(hint, "use another target").WithReason(api.NeedsReuse)
	case e.NAA == "":
		return api.Errorf(api.Refused, "LUN %d of %s is retired: it may have belonged to another disk",
			e.Number, target).WithHint(hint, "omit the number").WithReason(api.NeedsReuse)
	}
	return api.Errorf(api.Refused, "LUN %d of %s is retired: it belonged to the disk naa.%s", e.Number, target, e.NAA).
		WithHint(hint, "omit the number").WithReason(api.NeedsReuse)
}

// retiredLUNs lists a target's retired numbers. The caller holds Table.mu.
func retiredLUNs(t *exportedTarget) (out []api.RetiredLUN) {
	for _, u := range t.record.UsedNumbers() {
		if t.luns[u.Number] == nil {
			out = append(out, api.RetiredLUN(u))
		}
	}
	slices.SortFunc(out, func(a, b api.RetiredLUN) int { return cmp.Compare(a.Number, b.Number) })
	return out
}

// checkNotShared refuses to map a writable image in t if other targets have it, and none of those serves related hosts.
func (svc *Service) checkNotShared(
	ctx context.Context, volume, path string, t *records.Target, holders []*records.Target,
) error {
	if _, _, snapshot := protocol.CutSnapshotPath(path); snapshot || len(holders) == 0 {
		return nil
	}
	hosts, err := svc.deps.DB.HostDirectory(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(holders, func(other *records.Target) bool { return areRelated(hosts, t, other) }) {
		return nil
	}
	return api.Errorf(api.Refused, "%s/%s already belongs to %s", volume, path, describeHolder(holders[0])).
		WithHint("unmap it there first; or, if the hosts coordinate their writes, use --share: " +
			"hosts that do not coordinate corrupt the disk").WithReason(api.NeedsShare)
}

func describeHolder(t *records.Target) string {
	if isAttached(t.Name) && len(t.Allow) > 0 {
		return fmt.Sprintf("%s, to which a plugin has attached it", t.Allow[0])
	}
	return cmp.Or(t.ManagedBy, "target "+t.Name)
}

// areRelated reports whether two targets serve hosts that already share disks: one target admits all initiators of
// the other, or one host group has the initiators of both.
func areRelated(hosts *records.HostDirectory, a, b *records.Target) bool {
	if a.Name == b.Name {
		return true
	}
	if len(a.Allow) == 0 || len(b.Allow) == 0 { // their hosts are unknown
		return false
	}
	both := slices.Concat(a.Allow, b.Allow)
	hasBoth := func(initiators []string) bool {
		return !slices.ContainsFunc(both, func(name string) bool {
			_, found := slices.BinarySearch(initiators, name)
			return !found
		})
	}
	return hasBoth(a.Allow) || hasBoth(b.Allow) ||
		slices.ContainsFunc(hosts.All(records.KindGroup), func(g *records.HostEntry) bool {
			return hasBoth(hosts.Initiators(g))
		})
}

// expectLUN returns a check that the stored target still has this LUN. Another node may have replaced it.
func expectLUN(l records.LUN) func(*records.Target) error {
	return func(t *records.Target) error {
		if now, ok := t.LUN(l.Number); ok && now.NAA != l.NAA {
			return api.Errorf(api.Refused, "LUN %d of %s has just been given to another disk", l.Number, t.Name)
		}
		return nil
	}
}
