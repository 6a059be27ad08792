package images

import (
	"context"
	"maps"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
)

const (
	// soundFor is how long a listing without findings stays valid within one term. Most are made at a mount.
	soundFor = time.Minute
	// findingsLimit bounds the listing of one volume, for which a status waits.
	findingsLimit = 500 * time.Millisecond
)

// Findings asks volumes for what a repair or other damage has left on them, on behalf of a status. It remembers the
// volumes that had nothing. The zero value is ready to use.
type Findings[T any] struct {
	mu    sync.Mutex              // guards sound
	sound map[string]soundListing // by the volume's ID
}

type soundListing struct {
	epoch uint64
	at    time.Time
}

// Ask calls list for all volumes at once, and returns the results in their order.
func (f *Findings[T]) Ask(
	ctx context.Context, all []*volumes.Volume, list func(context.Context, *volumes.Attachment) ([]T, error),
) (found [][]T, failures []error) {
	found, failures = make([][]T, len(all)), make([]error, len(all))
	ctx, cancel := context.WithTimeout(ctx, findingsLimit)
	defer cancel()
	var asked sync.WaitGroup
	for i, v := range all {
		asked.Go(func() {
			att, release := v.TryBorrow()
			defer release()
			if att == nil {
				failures[i] = api.Errorf(api.Unavailable, "volume %s is not available", v.Name())
				return
			}
			epoch := att.IO.Status().Epoch
			if f.isSound(v.ID, epoch) {
				return
			}
			if found[i], failures[i] = list(ctx, att); failures[i] == nil && len(found[i]) == 0 {
				f.noteSound(v.ID, epoch)
			}
		})
	}
	asked.Wait()
	return found, failures
}

func (f *Findings[T]) isSound(id string, epoch uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	last, ok := f.sound[id]
	return ok && last.epoch == epoch && time.Since(last.at) < soundFor
}

func (f *Findings[T]) noteSound(id string, epoch uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.sound == nil {
		f.sound = map[string]soundListing{}
	}
	maps.DeleteFunc(f.sound, func(_ string, l soundListing) bool { return time.Since(l.at) >= soundFor })
	f.sound[id] = soundListing{epoch, time.Now()}
}
