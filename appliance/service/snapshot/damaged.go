package snapshot

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/protocol"
)

// Problems is a health.ClusterSource for damaged, unverified and unreadable snapshots. It lists only volumes that may
// have copy-before-write snapshots, and reads no extents.
func (svc *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	all := slices.DeleteFunc(svc.deps.Volumes.All(), func(v *volumes.Volume) bool { return !v.Record().HasChains })
	found, failures := svc.untrusted.Ask(ctx, all, listUntrusted)
	for i, v := range all {
		subject := problemkind.Subject{Name: v.Name()}
		unexamined := slices.ContainsFunc(found[i], func(s protocol.Snapshot) bool { return s.Unexamined })
		report := func(kind *problemkind.Kind, what string, unverified bool) {
			some := slices.DeleteFunc(slices.Clone(found[i]), func(s protocol.Snapshot) bool {
				return s.Damaged == "" || s.Unverified != unverified
			})
			if len(some) > 0 {
				problems = append(problems, kind.Newf(subject, "volume %s has %s, such as %s@%s: %s",
					v.Name(), words.Count(len(some), what), some[0].Path, some[0].Name, some[0].Damaged))
			} else if failures[i] != nil || unexamined {
				unknown = append(unknown, kind.Key(subject))
			}
		}
		report(problemkind.SnapshotDamaged, "damaged snapshot", false)
		report(problemkind.SnapshotUnverified, "unverified snapshot", true)
		if failures[i] != nil {
			unknown = append(unknown, problemkind.SnapshotUnreadable.Key(subject))
		}
		problems = append(problems, unreadableProblem(subject, found[i])...)
	}
	return problems, unknown
}

// maxNamedUnreadable bounds the snapshots that a problem names.
const maxNamedUnreadable = 10

// unreadableProblem returns the problem of the snapshots with read errors, if there are any.
func unreadableProblem(volume problemkind.Subject, faulty []protocol.Snapshot) []api.Problem {
	var names []string
	for _, s := range faulty {
		if s.BadBlock || s.Unexamined {
			names = append(names, s.Path+"@"+s.Name)
		}
	}
	count := len(names)
	if count == 0 {
		return nil
	}
	if count > maxNamedUnreadable {
		names = append(names[:maxNamedUnreadable], "and others")
	}
	return []api.Problem{problemkind.SnapshotUnreadable.Newf(volume, "the disk of volume %s cannot read a part of %s: %s",
		volume.Name, words.Count(count, "snapshot"), strings.Join(names, ", "))}
}

// listUntrusted returns the snapshots that are damaged, unverified or unreadable. It leaves out those of replicas,
// which report their own points.
func listUntrusted(ctx context.Context, att *volumes.Attachment) ([]protocol.Snapshot, error) {
	all, err := att.IO.SnapshotEntries(ctx)
	return slices.DeleteFunc(all, func(s protocol.Snapshot) bool {
		return protocol.OwnerOf(s.Name).Hidden || s.Damaged == "" && !s.Unexamined && !s.BadBlock
	}), err
}
