package transfer

import (
	"context"
	"slices"
	"sync"

	"lunar/appliance/node/volumes"
	"lunar/datapath/uring"
	"lunar/iscsi"
)

// leastHostSpare is what package iscsi's dividePool lends to hosts beyond three quarters of a pool of 64 MiB or more.
const leastHostSpare = iscsi.DefaultConnectionBytes

// poolShare bounds the buffers that all transfers take from the engine's pool, to those that hosts leave. A stalled
// volume keeps its buffers. So a volume can take only half of what the others leave, and can always take
// as much as the largest buffer. The share counts bytes, since a replica has hundreds of small writes in flight.
type poolShare struct {
	limit int64 // bytes

	mu      sync.Mutex
	total   int64
	held    map[*volumes.Volume]int64
	waiting []*bufferRequest // in order of arrival; the windows and connections of the transfers bound them
}

type bufferRequest struct {
	volume  *volumes.Volume
	size    int64
	granted chan struct{}
}

func newPoolShare(poolBytes int64) *poolShare {
	left := max(0, min(poolBytes/8, poolBytes/4-leastHostSpare))
	return &poolShare{limit: left, held: map[*volumes.Volume]int64{}}
}

// acquire waits until a transfer of v may take a buffer for n bytes. At worst, it waits for the other requests of v.
func (s *poolShare) acquire(ctx context.Context, v *volumes.Volume, n int) (release func(), err error) {
	size := int64(uring.BufferSize(min(n, uring.MaxBuffer)))
	r := &bufferRequest{v, size, make(chan struct{})}
	s.change(func() { s.waiting = append(s.waiting, r) })
	release = func() {
		s.change(func() {
			if i := slices.Index(s.waiting, r); i >= 0 {
				s.waiting = slices.Delete(s.waiting, i, i+1)
				return
			}
			s.total -= size
			if s.held[v] -= size; s.held[v] == 0 {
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

// change calls apply under mu, and then grants the requests that fit, in order for each volume.
func (s *poolShare) change(apply func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	apply()
	still := s.waiting[:0]
	blocked := map[*volumes.Volume]bool{}
	for _, r := range s.waiting {
		own := s.held[r.volume]
		if others := s.total - own; blocked[r.volume] || own+r.size > max(uring.MaxBuffer, (s.limit-others)/2) {
			blocked[r.volume] = true
			still = append(still, r)
			continue
		}
		s.total += r.size
		s.held[r.volume] += r.size
		close(r.granted)
	}
	clear(s.waiting[len(still):])
	s.waiting = still
}
