package transfer

import (
	"context"
	"slices"
	"sync"

	"lunar/appliance/node/volumes"
	"lunar/datapath/uring"
)

// leastHostSpare is what package iscsi's dividePool lends to hosts beyond three quarters of a pool of 64 MiB or more.
const leastHostSpare = 16 << 20

// poolShare bounds the buffers that all transfers take from the engine's pool, to those that hosts leave. A stalled
// volume keeps its buffers. So a volume can take only half of what the others leave, and can always take one.
type poolShare struct {
	limit int // buffers of the largest size

	mu      sync.Mutex
	total   int
	held    map[*volumes.Volume]int
	waiting []*bufferRequest // in order of arrival; the windows of the NBD servers bound them
}

type bufferRequest struct {
	volume  *volumes.Volume
	granted chan struct{}
}

func newPoolShare(poolBytes int64) *poolShare {
	left := max(0, min(poolBytes/8, poolBytes/4-leastHostSpare))
	return &poolShare{limit: int(left / uring.MaxBuffer), held: map[*volumes.Volume]int{}}
}

// acquire waits until a transfer of v may take a buffer. At worst, it waits for the other requests of v.
func (s *poolShare) acquire(ctx context.Context, v *volumes.Volume) (release func(), err error) {
	r := &bufferRequest{v, make(chan struct{})}
	s.change(func() { s.waiting = append(s.waiting, r) })
	release = func() {
		s.change(func() {
			if i := slices.Index(s.waiting, r); i >= 0 {
				s.waiting = slices.Delete(s.waiting, i, i+1)
				return
			}
			s.total--
			if s.held[v]--; s.held[v] == 0 {
				delete(s.held, v)
			}
		})
	}
	select {
	case <-r.granted:
		return release, nil
	case <-ctx.Done():
		release()
		return nil, ctx.Err()
	}
}

// change calls apply under mu, and then grants every request that fits.
func (s *poolShare) change(apply func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	apply()
	still := s.waiting[:0]
	for _, r := range s.waiting {
		own := s.held[r.volume]
		if others := s.total - own; own > 0 && own >= (s.limit-others)/2 {
			still = append(still, r)
			continue
		}
		s.total++
		s.held[r.volume]++
		close(r.granted)
	}
	clear(s.waiting[len(still):])
	s.waiting = still
}
