package images

import (
	"sync"
	"time"
)

// Work in the background leaves a share of a volume, within bounds, to the images that are in use there.
const (
	reserveShare = 20 // one in so many bytes
	minReserve   = 32 << 20
	maxReserve   = 32 << 30
)

// Reserve returns the bytes that replicas and moves keep free on a volume of that size.
func Reserve(volumeSize int64) int64 {
	return min(maxReserve, max(minReserve, volumeSize/reserveShare))
}

// Bounds of the bytes that are written, and of the time that passes, between two looks at the free space.
const (
	maxAllowance  = 64 << 20
	allowanceLife = time.Second
)

// SpaceAllowance counts what a copy writes, so that it seldom has to ask for the free space.
type SpaceAllowance struct {
	mu   sync.Mutex
	left int64
	seen time.Time
}

// Spend refuses a write of n bytes that may cut into the reserve. room returns the bytes that are free beyond
// that, or an error if they are fewer than needed.
func (a *SpaceAllowance) Spend(n int64, room func(needed int64) (int64, error)) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.left < n || time.Since(a.seen) > allowanceLife {
		free, err := room(n)
		if err != nil {
			return err
		}
		a.left, a.seen = min(free/2, maxAllowance), time.Now() // others write too
	}
	a.left -= n
	return nil
}
