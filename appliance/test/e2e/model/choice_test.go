package model

import (
	"math/rand/v2"
	"slices"
	"time"
)

func oneOf[T any](random *rand.Rand, items []T) T { return items[random.IntN(len(items))] }

func shuffled[T any](random *rand.Rand, items []T) []T {
	out := slices.Clone(items)
	random.Shuffle(len(out), func(a, b int) { out[a], out[b] = out[b], out[a] })
	return out
}

func (w *worker) oneIn(n int) bool { return w.random.IntN(n) == 0 }

func (w *worker) between(lower, upper time.Duration) time.Duration {
	return lower + time.Duration(w.random.Int64N(int64(upper-lower)+1))
}

// node returns the node at which an operation begins.
func (w *worker) node() *node {
	if w.home != nil {
		return w.home
	}
	return w.otherThan(nil)
}

// otherThan returns a node that no fault has put out. Workers thus keep the healthy nodes busy,
// while those at home on the victim go on trying it.
func (w *worker) otherThan(n *node) *node {
	return oneOf(w.random, slices.DeleteFunc(w.nodesUp(), func(o *node) bool { return o == n }))
}

// focusTime is how long most changes go to one image. They meet there, and the others can be granted.
const focusTime = 2 * time.Second

func (w *worker) image() *image {
	all := w.images()
	if w.oneIn(4) {
		return oneOf(w.random, all)
	}
	return all[int(time.Since(w.began)/focusTime)%len(all)]
}

// span returns a part of an image, of any size and alignment. It seldom touches the first MiB, where
// the overwrites go: each allocation withholds its MiB from the other nodes for a while.
func (w *worker) span(im *image) sectorRange {
	size, skip := im.all().count, mibSectors
	if w.oneIn(16) {
		skip = 0
	}
	longest := oneOf(w.random, []int{8, 8, 8, 8, 32, 32, 32, 128, 128, 512})
	if w.oneIn(40) {
		longest = 3 * mibSectors / 2
	}
	s := sectorRange{count: 1 + w.random.IntN(longest)}
	s.first = skip + w.random.IntN(size-skip-s.count+1)
	if !w.oneIn(3) {
		s = sectorRange{s.first / blockSectors * blockSectors, max(1, s.count/blockSectors) * blockSectors}
	}
	return s
}

// claimed runs do with s claimed.
func claimed(im *image, s sectorRange, do func() error) error {
	if !im.claim(s) {
		return errSkipped
	}
	defer im.release(s)
	return do()
}
