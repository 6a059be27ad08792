// Package fairpool runs blocking functions on a bounded number of goroutines, so that the functions of one key cannot
// take all of them.
package fairpool

import "sync"

// reserve is how many free workers a key leaves for each of its running functions. A single key thus gets a quarter of
// the pool, the next a quarter of the rest, and so on. A key without a running function may take the last worker.
const reserve = 3

// Pool starts its workers on demand. It is safe for concurrent use.
type Pool[K comparable] struct {
	workers sync.WaitGroup

	mu      sync.Mutex // guards what follows
	free    int
	keys    map[K]*keyQueue[K]
	waiting []*keyQueue[K] // keys with queued functions, in round-robin order
}

type keyQueue[K comparable] struct {
	key     K
	running int
	queued  []func()
}

// New returns a pool of at most size workers.
func New[K comparable](size int) *Pool[K] {
	return &Pool[K]{free: size, keys: map[K]*keyQueue[K]{}}
}

// Run starts or queues fn, and does not block. The caller bounds the number of queued functions.
func (p *Pool[K]) Run(key K, fn func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.keys[key]
	if q == nil {
		q = &keyQueue[K]{key: key}
		p.keys[key] = q
	}
	if len(q.queued) == 0 && p.mayStart(q) {
		p.start(q, fn)
		return
	}
	if len(q.queued) == 0 {
		p.waiting = append(p.waiting, q)
	}
	q.queued = append(q.queued, fn)
}

func (p *Pool[K]) mayStart(q *keyQueue[K]) bool { return reserve*q.running < p.free }

func (p *Pool[K]) start(q *keyQueue[K], fn func()) {
	p.free--
	q.running++
	p.workers.Go(func() {
		fn()
		p.finish(q)
	})
}

// finish frees a worker of q, and starts the queued functions that may run now.
func (p *Pool[K]) finish(q *keyQueue[K]) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free++
	q.running--
	if q.running == 0 && len(q.queued) == 0 {
		delete(p.keys, q.key)
	}
	for left := len(p.waiting); left > 0 && p.free > 0; left-- {
		next := p.waiting[0]
		p.waiting = p.waiting[1:]
		if p.mayStart(next) {
			p.start(next, next.queued[0])
			next.queued[0] = nil
			next.queued = next.queued[1:]
		}
		if len(next.queued) > 0 {
			p.waiting = append(p.waiting, next)
		}
	}
}

// Wait waits until all functions have run. Only those functions may call Run meanwhile.
func (p *Pool[K]) Wait() { p.workers.Wait() }
