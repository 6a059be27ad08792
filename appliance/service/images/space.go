package images

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/datapath/volume"
)

// Work in the background leaves a share of a volume, within bounds, to the images that are in use there.
const (
	reserveShare = 20 // one in so many bytes
	minReserve   = 32 << 20
	maxReserve   = 32 << 30
)

// Reserve returns the bytes that imports, restores, replicas and moves keep free on a volume of that size.
func Reserve(volumeSize int64) int64 {
	return min(maxReserve, max(minReserve, volumeSize/reserveShare))
}

// Room returns the bytes that a volume has free beyond its reserve. It fails with api.Full and the hint if they are
// fewer than needed.
func Room(ctx context.Context, name string, io *volume.Volume, needed int64, hint string) (int64, error) {
	space, err := io.Space(ctx)
	reserve := Reserve(space.Size)
	if err != nil || space.Free-reserve >= needed {
		return space.Free - reserve, err
	}
	amount := api.RoundSize(needed)
	if needed < reserve { // the size of one write says nothing
		amount = "more"
	}
	return 0, api.Errorf(api.Full, "volume %s has %s free, and reserves %s for its own images; the copy needs %s",
		name, api.RoundSize(space.Free), api.RoundSize(reserve), amount).WithHint("%s", hint)
}

// Bounds of the bytes that are written, and of the time that passes, between two looks at the free space.
const (
	maxAllowance  = 64 << 20
	allowanceLife = time.Second
)

// SpaceAllowance counts what a copy writes, so that it seldom has to ask for the free space.
type SpaceAllowance struct {
	mu   sync.Mutex // guards left and seen, and is held to add to writes and unwritten
	left int64
	seen time.Time

	writes    sync.WaitGroup // that have been allowed and have not returned
	unwritten atomic.Int64   // their bytes, which the free space may not show yet
}

// Spend calls write, which takes up to n bytes, unless that may cut into the reserve. room returns the bytes that are
// free beyond the reserve, or an error if they are fewer than needed. Spend may wait for the writes of other calls, so
// the caller must hold nothing that those still need.
func (a *SpaceAllowance) Spend(n int64, room func(needed int64) (int64, error), write func() error) error {
	if err := a.allow(n, room); err != nil {
		return err
	}
	defer a.writes.Done()
	defer a.unwritten.Add(-n)
	return write()
}

func (a *SpaceAllowance) allow(n int64, room func(needed int64) (int64, error)) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.left < n || time.Since(a.seen) > allowanceLife {
		free, err := a.roomAfterWrites(n, room)
		if err != nil {
			return err
		}
		a.left, a.seen = min(free/2, maxAllowance), time.Now() // others write too
	}
	a.left -= n
	a.writes.Add(1)
	a.unwritten.Add(n)
	return nil
}

// roomAfterWrites returns the room that the writes in flight leave. The caller holds mu.
func (a *SpaceAllowance) roomAfterWrites(n int64, room func(needed int64) (int64, error)) (int64, error) {
	unwritten := a.unwritten.Load() // first, or a write that ends meanwhile would be in neither number
	free, err := room(n)
	if err != nil {
		return 0, err
	}
	if free-unwritten >= n {
		return free - unwritten, nil
	}
	// Refusing now could end a copy that fits, because those writes may have their blocks already, or share some.
	a.writes.Wait()
	return room(n)
}
