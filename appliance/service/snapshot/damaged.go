package snapshot

import (
	"context"
	"maps"
	"slices"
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
	damaged, failures := make([][]protocol.Snapshot, len(all)), make([]error, len(all))
	ctx, cancel := context.WithTimeout(ctx, damageQueryLimit)
	defer cancel()
	var asked sync.WaitGroup
	for i, v := range all {
		asked.Go(func() { damaged[i], failures[i] = svc.damagedOn(ctx, v) })
	}
	asked.Wait()
	for i, v := range all {
		subject := problemkind.Subject{Name: v.Name()}
		if failures[i] != nil {
			unknown = append(unknown, problemkind.SnapshotDamaged.Key(subject))
		} else if len(damaged[i]) > 0 {
			first := &damaged[i][0]
			problems = append(problems, problemkind.SnapshotDamaged.Newf(subject, "volume %s has %s, such as %s@%s: %s",
				v.Name(), words.Count(len(damaged[i]), "damaged snapshot"), first.Path, first.Name, first.Damaged))
		}
	}
	return problems, unknown
}

// damagedOn leaves out the snapshots of replicas. No list shows them, and their replica replaces a lost point.
func (svc *Service) damagedOn(ctx context.Context, v *volumes.Volume) ([]protocol.Snapshot, error) {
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
	all = slices.DeleteFunc(all, func(s protocol.Snapshot) bool { return protocol.OwnerOf(s.Name).Hidden })
	unexamined := slices.ContainsFunc(all, func(s protocol.Snapshot) bool { return s.Unexamined })
	all = slices.DeleteFunc(all, func(s protocol.Snapshot) bool { return s.Damaged == "" })
	if err == nil && len(all) == 0 {
		if unexamined {
			return nil, api.Errorf(api.Unavailable, "a snapshot of volume %s cannot be checked for damage", v.Name())
		}
		svc.sound.add(v.ID, epoch)
	}
	return all, err
}
