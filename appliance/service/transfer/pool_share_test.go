package transfer

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/node/volumes"
)

func TestStalledVolumesLeaveBuffersToHostsAndOtherVolumes(t *testing.T) {
	for poolMiB, want := range map[int64][]int{256: {16, 8, 4, 2, 1, 1}, 96: {4, 2, 1, 1}, 64: {1, 1}} {
		synctest.Test(t, func(t *testing.T) {
			svc := NewService(Deps{PoolBytes: poolMiB << 20})
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			resume, held := make(chan struct{}), []int{}
			const requests = 40
			ended := make(chan error, requests*len(want))
			for range want {
				x := &transferExport{t: &imageTransfer{svc: svc, v: new(volumes.Volume)}}
				x.t.request.Thick = true // which needs no check of the space
				moving := make(chan struct{}, requests)
				for range requests {
					go func() {
						ended <- x.withBuffer(ctx, 1<<20, func() (int, error) {
							moving <- struct{}{}
							<-resume
							return 0, nil
						})
					}()
				}
				synctest.Wait()
				held = append(held, len(moving))
				wantNoAccess(t, x)
			}
			if !slices.Equal(held, want) {
				t.Errorf("a pool of %d MiB: the volumes hold %v buffers, want %v", poolMiB, held, want)
			}
			close(resume)
			for range cap(ended) {
				if err := <-ended; err != nil {
					t.Error(err)
				}
			}
			if s := svc.buffers; s.total != 0 || len(s.held)+len(s.waiting) != 0 {
				t.Errorf("%d bytes of %d volumes and %d requests are left", s.total, len(s.held), len(s.waiting))
			}
		})
	}
}

func TestShareCountsBytesAndKeepsTheOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, v := newPoolShare(64<<20), new(volumes.Volume)
		fits := func(n int) bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := s.acquire(ctx, v, n)
			return err == nil
		}
		fits(512)
		large := make(chan bool)
		go func() { large <- fits(4 << 20) }()
		time.Sleep(time.Second / 2)
		began := time.Now()
		if !fits(512) || time.Since(began) == 0 {
			t.Error("a small request has passed a large one, or has not followed it")
		}
		if <-large {
			t.Error("the largest buffer was granted beside another one")
		}
		count := 1
		for fits(5 << 10) {
			count++
		}
		if count != 128 {
			t.Errorf("the share has %d times 8 KiB", count)
		}
	})
}

// wantNoAccess checks that reads and writes wait before they use the image, which x lacks.
func wantNoAccess(t *testing.T, x *transferExport) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	p := make([]byte, 512)
	for _, err := range []error{x.Read(ctx, p, 0), x.Write(ctx, p, 0, false)} {
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a request beyond the share: %v", err)
		}
	}
}
