package volumes

import (
	"context"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

const (
	// CoordinatorLimit bounds the wait for a volume's coordinator, which may need seconds to replay the journal.
	CoordinatorLimit = 30 * time.Second
	// longFencing is how long a fencing may take before a starting node stops waiting for the volume.
	longFencing = 3 * time.Second
	vacancyPoll = 100 * time.Millisecond
)

// SetFencing records whether the volume's next coordinator is still fencing its predecessor.
func (v *Volume) SetFencing(fencing bool) {
	if fencing {
		v.fencingSince.CompareAndSwap(nil, new(time.Now()))
	} else {
		v.fencingSince.Store(nil)
	}
}

// CheckFirstTerm fails if att has not had a coordinator yet, and the fencing before that is slow. It may take minutes,
// and must not delay the node's other volumes, its portals and its API.
func (v *Volume) CheckFirstTerm(att *Attachment) error {
	if since := v.fencingSince.Load(); since == nil || time.Since(*since) < longFencing || att.IO.HasFollowed() {
		return nil
	}
	return api.Errorf(api.Unavailable, "volume %s waits until its previous coordinator has returned or is fenced", v.Name())
}

// checkVacancy fails if att has no coordinator, and none is to be expected soon.
func (v *Volume) checkVacancy(att *Attachment) error {
	if err := v.CheckFirstTerm(att); err != nil || att.IO.OrphanFor() < CoordinatorLimit {
		return err
	}
	return api.Errorf(api.Unavailable, "volume %s has had no coordinator for over %v", v.Name(), CoordinatorLimit)
}

// UnlessVacant calls work, which may wait for the coordinator, and cancels it once no coordinator is to be expected soon.
// It is for callers that hold the change lock and will try again.
func (v *Volume) UnlessVacant(ctx context.Context, att *Attachment, work func(context.Context) error) error {
	if err := v.checkVacancy(att); err != nil {
		return err
	}
	watched, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	var vacant error
	watcher.Go(func() {
		defer cancel()
		for vacant == nil && clock.Sleep(watched, vacancyPoll) == nil {
			vacant = v.checkVacancy(att)
		}
	})
	err := work(watched)
	cancel()
	watcher.Wait()
	if err != nil && vacant != nil {
		return vacant
	}
	return err
}
