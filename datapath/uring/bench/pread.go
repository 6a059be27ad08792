package main

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/hugepages"
)

// preadEngine runs one goroutine per I/O in flight, each calling pread or pwrite.
type preadEngine struct{ dev *blockDevice }

func (*preadEngine) name() string { return "pread" }
func (*preadEngine) close()       {}

func (g *preadEngine) run(w workload, d time.Duration) (runResult, error) {
	mem, unmap, err := hugepages.Map(w.block * w.depth)
	if err != nil {
		return runResult{}, err
	}
	defer unmap()
	var (
		mu    sync.Mutex // guards total and fail
		total latencyHistogram
		all   sync.WaitGroup
		fail  error
	)
	start, cpu := time.Now(), cpuTime()
	for i := range w.depth {
		all.Go(func() {
			where := newOffsetSource(w, g.dev.size)
			where.next = uint64(i) * where.blocks / uint64(w.depth)
			hist, err := g.loop(w, mem[i*w.block:][:w.block], &where, start, d)
			mu.Lock()
			defer mu.Unlock()
			total.merge(hist)
			if err != nil {
				fail = err
			}
		})
	}
	all.Wait()
	return summary(&total, start, cpu), fail
}

func (g *preadEngine) loop(w workload, p []byte, where *offsetSource, start time.Time, d time.Duration) (*latencyHistogram, error) {
	hist, fd, do := new(latencyHistogram), int(g.dev.file.Fd()), unix.Pread
	if w.write {
		do = unix.Pwrite
	}
	for now := time.Since(start); now < d; {
		if _, err := do(fd, p, where.take()); err != nil {
			return hist, err
		}
		end := time.Since(start)
		hist.add(end - now)
		now = end
	}
	return hist, nil
}
