package volume

import "sync"

// attachQueue hands out the images that have to be attached, and prefers those whose I/O waits. The pause of a busy
// image therefore does not grow with the number of idle images.
type attachQueue struct {
	mu     sync.Mutex
	images []*Image
	sorted int // how many images to hand out before the next search for waiting I/O
}

// next removes an image from the queue, which must not be empty.
func (q *attachQueue) next() *Image {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.sorted == 0 {
		for i, im := range q.images {
			if im.waiting.Load() > 0 {
				q.images[q.sorted], q.images[i] = im, q.images[q.sorted]
				q.sorted++
			}
		}
		q.sorted = max(q.sorted, maxParallelAttach)
	}
	im := q.images[0]
	q.images = q.images[1:]
	q.sorted--
	return im
}
