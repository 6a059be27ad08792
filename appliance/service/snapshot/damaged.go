package snapshot

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/protocol"
)

const (
	// soundFor is how long a listing without damage stays valid within one term. Most damage is found at a mount.
	soundFor = time.Minute
	// damageQueryLimit bounds the listing of one volume, for which a status waits.
	damageQueryLimit = 500 * time.Millisecond
)

// soundVolumes remembers the volumes whose last listing had no damaged snapshot.
type soundVolumes struct {
	mu   sync.Mutex // guards byID
	byID map[string]soundListing
}

type soundListing struct {
	epoch uint64
	at    time.Time
}

func (s *soundVolumes) has(id string, epoch uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	last, ok := s.byID[id]
	return ok && last.epoch == epoch && time.Since(last.at) < soundFor
}

func (s *soundVolumes) add(id string, epoch uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID == nil {
		s.byID = map[string]soundListing{}
	}
	maps.DeleteFunc(s.byID, func(_ string, l soundListing) bool { return time.Since(l.at) >= soundFor })
	s.byID[id] = soundListing{epoch, time.Now()}
}

// Problems is a health.ClusterSource for damaged snapshots. It lists only volumes that may have copy-before-write
// snapshots, and reads no extents.
func (svc *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	all := slices.DeleteFunc(svc.volumes.All(), func(v *volumes.Volume) bool { return !v.Record().HasChains })
	faulty, failures := make([][]protocol.Snapshot, len(all)), make([]error, len(all))
	ctx, cancel := context.WithTimeout(ctx, damageQueryLimit)
	defer cancel()
	var asked sync.WaitGroup
	for i, v := range all {
		asked.Go(func() { faulty[i], failures[i] = svc.faultyOn(ctx, v) })
	}
	asked.Wait()
	for i, v := range all {
		subject := problemkind.Subject{Name: v.Name()}
		if failures[i] != nil {
			unknown = append(unknown, problemkind.SnapshotDamaged.Key(subject), problemkind.SnapshotUnreadable.Key(subject))
			continue
		}
		damaged := slices.DeleteFunc(slices.Clone(faulty[i]), func(s protocol.Snapshot) bool { return s.Damaged == "" })
		if len(damaged) > 0 {
			first := &damaged[0]
			problems = append(problems, problemkind.SnapshotDamaged.Newf(subject, "volume %s has %s, such as %s@%s: %s",
				v.Name(), words.Count(len(damaged), "damaged snapshot"), first.Path, first.Name, first.Damaged))
		} else if slices.ContainsFunc(faulty[i], func(s protocol.Snapshot) bool { return s.Unexamined }) {
			unknown = append(unknown, problemkind.SnapshotDamaged.Key(subject))
		}
		problems = append(problems, unreadableProblem(subject, faulty[i])...)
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

// faultyOn returns the snapshots that are damaged or have read errors. It leaves out those of replicas: no list shows
// them, and their replica replaces a lost point.
func (svc *Service) faultyOn(ctx context.Context, v *volumes.Volume) ([]protocol.Snapshot, error) {
	att, release := v.TryBorrow()
	defer release()
	if att == nil {
		return nil, api.Errorf(api.Unavailable, "volume %s is not available", v.Name())
	}
	epoch := att.IO.Status().Epoch
	if svc.sound.has(v.ID, epoch) {
		return nil, nil
	}
	all, err := att.IO.SnapshotEntries(ctx)
	all = slices.DeleteFunc(all, func(s protocol.Snapshot) bool {
		return protocol.OwnerOf(s.Name).Hidden || s.Damaged == "" && !s.Unexamined && !s.BadBlock
	})
	if err == nil && len(all) == 0 {
		svc.sound.add(v.ID, epoch)
	}
	return all, err
}
