package tokens

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// slowSource has one token until it is deleted. Its answers are late, and some are lost.
type slowSource struct {
	random  *rand.Rand
	deleted atomic.Bool
}

func (s *slowSource) read() (deleted bool, err error) {
	deleted = s.deleted.Load()
	time.Sleep(time.Duration(s.random.ExpFloat64() * float64(maxAge/2)))
	if s.random.IntN(5) == 0 {
		err = store.ErrUnavailable
	}
	return deleted, err
}

func (s *slowSource) Version(context.Context) (string, error) {
	deleted, err := s.read()
	return map[bool]string{false: "a", true: "b"}[deleted], err
}

func (s *slowSource) All(context.Context) ([]records.AccessToken, error) {
	if deleted, err := s.read(); deleted || err != nil {
		return nil, err
	}
	return []records.AccessToken{{Hash: "h"}}, nil
}

// No request that begins after a revocation has returned finds the token, however slow the
// database.
func TestRevocationSimulation(t *testing.T) {
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			source := &slowSource{random: rand.New(rand.NewPCG(seed, 0))}
			cache := newTokenCache(source)
			var revoked atomic.Bool
			var requests sync.WaitGroup
			for i := range 80 {
				requests.Go(func() {
					time.Sleep(time.Duration(i) * maxAge / 10)
					late := revoked.Load()
					set, err := cache.get(t.Context(), maxAge)
					if err != nil {
						return
					}
					if found := set.byHash["h"] != nil; found && late || !found && !source.deleted.Load() {
						t.Errorf("seed %d, request %d: found %t", seed, i, found)
					}
				})
			}
			time.Sleep(4*maxAge + 1)
			source.deleted.Store(true)
			time.Sleep(revokeWait)
			revoked.Store(true)
			requests.Wait()
		})
	}
}
