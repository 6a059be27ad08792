package swap

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// steadyWriter is a node whose host writes at a rate, as far as its credit goes, and a copier of 100 MiB/s.
type steadyWriter struct {
	Source
	leader *Leader
	rate   int64 // MiB/s

	mu     sync.Mutex
	last   time.Time
	credit int64
	end    int64
}

func (*steadyWriter) Check() error { return nil }
func (*steadyWriter) Flush() error { return nil }

func (s *steadyWriter) call(_ context.Context, _ string, o Order) (Report, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.rate << 20 * time.Since(s.last).Milliseconds() / 1000
	if s.credit != 0 {
		n = min(n, s.credit)
	}
	s.last, s.credit, s.end = time.Now(), o.Credit, s.end+n
	return Report{Session: "s", Sequence: 1, Changed: []layout.Range{{Off: s.end - n, Len: n}}}, nil
}

func (s *steadyWriter) Copy(ctx context.Context, ranges []layout.Range, _ bool) error {
	for _, r := range ranges {
		for left := r.Len; left > 0; left -= 1 << 20 {
			if err := clock.Sleep(ctx, 10*time.Millisecond); err != nil {
				return err
			}
			s.leader.Copied(min(left, 1<<20))
		}
	}
	return nil
}

// Only a writer that the copy cannot catch is slowed, and either way little is left for the hold.
func TestCatchUp(t *testing.T) {
	for rate, slowed := range map[int64]bool{30: false, 100: true, 400: true} {
		synctest.Test(t, func(t *testing.T) {
			s := &steadyWriter{rate: rate, last: time.Now()}
			l, err := Track(t.Context(), LeaderDeps{Call: s.call, Source: s}, []string{"n1"})
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close(t.Context())
			s.leader = l
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			err = l.CatchUp(ctx, s)
			began := time.Now()
			_, _ = l.pass(ctx, s, false)
			if left := time.Since(began); err != nil || l.HasSlowed() != slowed || left > holdLimit/2 {
				t.Errorf("at %d MiB/s: slowed %t, %v left to copy, %v", rate, l.HasSlowed(), left, err)
			}
		})
	}
}
