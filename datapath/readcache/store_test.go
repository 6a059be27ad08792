package readcache_test

import (
	"bytes"
	"encoding/binary"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"go.uber.org/goleak"

	"lunar/datapath/layout"
	"lunar/datapath/readcache"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

const (
	block = readcache.BlockSize
	mib   = 1 << 20
	// setBytes is the size of the smallest Store.
	setBytes = 16 * block
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newStore returns a Store that has its first memory.
func newStore(t *testing.T, limit int64) *readcache.Store {
	s := readcache.New(limit, slog.New(slog.DiscardHandler))
	t.Cleanup(s.Close)
	eventually.True(t, "memory", func() bool {
		s.Admit(readcache.Key{}, block)
		taken, _ := s.Usage()
		return taken > 0
	})
	return s
}

func blocks(first, count int) layout.Range {
	return layout.Range{Off: int64(first) * block, Len: int64(count) * block}
}

func keyOf(sc *readcache.Scope, off int64) readcache.Key {
	return readcache.Key{Space: sc.Space(), Off: off}
}

// content returns a block in which each word has version and its own position.
func content(version uint64) []byte {
	p := make([]byte, block)
	for at := 0; at < block; at += 8 {
		binary.LittleEndian.PutUint64(p[at:], version<<12|uint64(at))
	}
	return p
}

// fill caches p at off, and reports whether it has got a ticket.
func fill(sc *readcache.Scope, off int64, p []byte) bool {
	ticket, ok := sc.Ticket(layout.Range{Off: off, Len: int64(len(p))})
	if ok {
		ticket.Fill(keyOf(sc, off), p)
	}
	return ok
}

func change(sc *readcache.Scope, r layout.Range) {
	sc.BeginChange(r)
	sc.EndChange(r)
}

// modelImage is an image with the version of each block, and with reads and changes in progress.
type modelImage struct {
	scope    *readcache.Scope
	versions map[int64]uint64
	changing []layout.Range
	fills    []func()
}

func (im *modelImage) read(r layout.Range) (p []byte) {
	for off := r.Off - r.Off%block; off < r.End(); off += block {
		p = append(p, content(im.versions[off])...)
	}
	return p[r.Off%block:][:r.Len]
}

func (im *modelImage) rewrite(r layout.Range, rng *rand.Rand) {
	for off := r.Off - r.Off%block; off < r.End(); off += block {
		im.versions[off] = rng.Uint64()
	}
}

func takeAny[T any](list *[]T, rng *rand.Rand) T {
	all, i := *list, rng.IntN(len(*list))
	taken := all[i]
	all[i] = all[len(all)-1]
	*list = all[:len(all)-1]
	return taken
}

// The images have more blocks than the Store, on both sides of a region's border. A change takes effect at both of its
// ends, and a read at its beginning.
func TestAgainstMap(t *testing.T) {
	const imageBlocks, first = 16, mib/block - 8
	for _, seed := range seeds.List(t, 20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s, hits := newStore(t, int64(1+seed%2)*setBytes), 0
		var images [3]*modelImage
		open := func(i int) {
			images[i] = &modelImage{scope: s.NewScope(), versions: map[int64]uint64{}}
			images[i].rewrite(blocks(first, 2*imageBlocks), rng)
		}
		for i := range images {
			open(i)
		}
		for step := range 3000 {
			i, r := rng.IntN(len(images)), blocks(first+rng.IntN(imageBlocks), 1+rng.IntN(3))
			im, part := images[i], layout.Range{Off: r.Off + rng.Int64N(8)*512, Len: r.Len - rng.Int64N(8)*512}
			switch action := rng.IntN(200); {
			case action == 0:
				im.scope.Close()
				open(i)
			case action == 1:
				im.scope.Clear()
			case action < 10:
				im.scope.BeginChange(part)
				im.rewrite(part, rng)
				im.changing = append(im.changing, part)
			case action < 40 && len(im.changing) > 0:
				part = takeAny(&im.changing, rng)
				im.rewrite(part, rng)
				im.scope.EndChange(part)
			case action < 80:
				if ticket, ok := im.scope.Ticket(r); ok {
					key, data := keyOf(im.scope, r.Off), im.read(r)
					im.fills = append(im.fills, func() { ticket.Fill(key, data) })
				}
			case action < 130 && len(im.fills) > 0:
				takeAny(&im.fills, rng)()
			default:
				if got := make([]byte, part.Len); s.Read(keyOf(im.scope, part.Off), got) {
					hits++
					if !bytes.Equal(got, im.read(part)) {
						t.Fatalf("seed %d, step %d: wrong data in %v", seed, step, part)
					}
				}
			}
		}
		if hits < 20 {
			t.Errorf("seed %d: only %d hits", seed, hits)
		}
	}
}

func TestConcurrentReadsAreNeverOlderThanAChange(t *testing.T) {
	const imageBlocks, wantedHits = 24, 20000
	s := newStore(t, setBytes)
	sc := s.NewScope()
	var disk [imageBlocks]atomic.Uint64 // the versions
	var hits atomic.Int64
	var workers sync.WaitGroup
	repeat := func(step func(i int)) {
		workers.Go(func() {
			for n := 0; hits.Load() < wantedHits && !t.Failed(); n++ {
				step(rand.IntN(imageBlocks))
				if n%4 == 0 {
					runtime.Gosched()
				}
			}
		})
	}
	for range 3 {
		repeat(func(i int) {
			got, least := make([]byte, block), disk[i].Load()
			key := keyOf(sc, int64(i)*mib)
			if s.Read(key, got) {
				hits.Add(1)
				version := binary.LittleEndian.Uint64(got) >> 12
				if version>>8 < least || int(version&0xFF) != i || !bytes.Equal(got, content(version)) {
					t.Errorf("block %d has %#x after version %#x, or is torn", i, version, least)
				}
			} else if ticket, ok := sc.Ticket(layout.Range{Off: key.Off, Len: block}); ok {
				ticket.Fill(key, content(disk[i].Load()<<8|uint64(i)))
			}
		})
	}
	repeat(func(i int) {
		r := layout.Range{Off: int64(i) * mib, Len: block}
		switch rand.IntN(100) {
		case 0:
			sc.Clear()
		case 1:
			r.Len = readcache.MaxRemoval
		}
		sc.BeginChange(r)
		runtime.Gosched()
		disk[i].Add(1)
		sc.EndChange(r)
	})
	workers.Wait()
}

// The change often begins while the other goroutine copies the block into the Store.
func TestChangeOvertakesAFill(t *testing.T) {
	s := newStore(t, setBytes)
	sc, got, data := s.NewScope(), make([]byte, 1), content(1)
	var ended atomic.Bool
	var filler sync.WaitGroup
	defer filler.Wait()
	defer ended.Store(true)
	filler.Go(func() {
		for !ended.Load() {
			fill(sc, 0, data)
		}
	})
	for range 100000 {
		for range rand.IntN(16) {
			s.Read(keyOf(sc, block), got) // a delay
		}
		sc.BeginChange(blocks(0, 1))
		for range 16 {
			if s.Read(keyOf(sc, 0), got) {
				t.Fatal("a hit during a change")
			}
		}
		sc.EndChange(blocks(0, 1))
	}
}

func TestTickets(t *testing.T) {
	r, wide := blocks(mib/block-1, 2), layout.Range{Off: 1 << 40, Len: readcache.MaxRemoval}
	for name, c := range map[string]struct {
		between func(sc *readcache.Scope)
		valid   bool
	}{
		"nothing":                    {func(*readcache.Scope) {}, true},
		"a change of another region": {func(sc *readcache.Scope) { change(sc, blocks(2*mib/block, 1)) }, true},
		"a change that has begun":    {func(sc *readcache.Scope) { sc.BeginChange(r) }, false},
		"a change of the last block": {func(sc *readcache.Scope) { change(sc, blocks(mib/block, 1)) }, false},
		"a long change":              {func(sc *readcache.Scope) { change(sc, wide) }, false},
		"Clear":                      {(*readcache.Scope).Clear, false},
		"Close":                      {(*readcache.Scope).Close, false},
	} {
		s := newStore(t, mib)
		sc, key := s.NewScope(), readcache.Key{Space: s.NewSpace()}
		ticket, ok := sc.Ticket(r)
		c.between(sc)
		s.NewScope() // it takes the place of a closed one
		ticket.Fill(key, make([]byte, r.Len))
		if hit := s.Read(key, make([]byte, block)); !ok || hit != c.valid {
			t.Errorf("after %s: ticket %v, hit %v", name, ok, hit)
		}
	}
	sc := newStore(t, mib).NewScope()
	for _, changed := range []layout.Range{r, wide} {
		sc.BeginChange(changed)
		change(sc, changed)
		if _, ok := sc.Ticket(r); ok {
			t.Errorf("a ticket during a change of %v", changed)
		}
		sc.EndChange(changed)
		if _, ok := sc.Ticket(r); !ok {
			t.Errorf("no ticket after a change of %v", changed)
		}
	}
}

func TestSharedEntryBelongsToItsFiller(t *testing.T) {
	s := newStore(t, mib)
	filler, other, key := s.NewScope(), s.NewScope(), readcache.Key{Space: s.NewSpace(), Off: mib}
	for name, end := range map[string]func(){"Remove": func() { filler.Remove(key, 1) }, "Clear": filler.Clear} {
		for _, sc := range []*readcache.Scope{filler, other} {
			ticket, _ := sc.Ticket(blocks(0, 1))
			ticket.Fill(key, content(1))
		}
		other.Remove(key, block)
		other.Clear()
		if !s.Read(key, make([]byte, block)) {
			t.Error("another Scope has removed the entry")
		}
		if end(); s.Read(key, make([]byte, block)) {
			t.Errorf("a hit after %s", name)
		}
	}
}

func TestWithoutMemoryNothingIsCached(t *testing.T) {
	s := readcache.New(block, nil)
	defer s.Close()
	sc := s.NewScope()
	defer sc.Close()
	change(sc, blocks(0, 1))
	if taken, limit := s.Usage(); fill(sc, 0, content(1)) || taken != 0 || limit != 0 {
		t.Errorf("a ticket, or %d of %d bytes", taken, limit)
	}
}

func TestScopesAreBoundedAndReused(t *testing.T) {
	s := newStore(t, mib)
	first := s.NewScope()
	key := keyOf(first, 0)
	fill(first, 0, content(1))
	for n := 0; s.NewScope() != nil; n++ {
		if n > 1<<20 {
			t.Fatal("there is no bound")
		}
	}
	first.Close()
	first.Close()
	if s.NewScope() == nil || s.NewScope() != nil {
		t.Error("a closed Scope does not make room for exactly one")
	}
	if s.Read(key, make([]byte, block)) {
		t.Error("the new Scope has inherited an entry")
	}
}

func TestMemoryGrowsToTheLimit(t *testing.T) {
	const limit = 40 * mib
	s := newStore(t, limit+block)
	if taken, _ := s.Usage(); taken >= limit {
		t.Errorf("an empty Store has taken %d bytes", taken)
	}
	sc, data := s.NewScope(), make([]byte, mib)
	eventually.True(t, "a full Store", func() bool {
		for off := int64(0); off < 2*limit; off += mib {
			fill(sc, off, data)
		}
		cached := int64(0)
		for off := int64(0); off < 2*limit; off += block {
			if s.Read(keyOf(sc, off), data[:1]) {
				cached += block
			}
		}
		taken, reported := s.Usage()
		if cached > taken || taken > limit || reported != limit {
			t.Fatalf("%d bytes are cached in %d, with a limit of %d", cached, taken, reported)
		}
		return cached > limit*9/10
	})
}

// readThrough fills p as a lane does, and reports whether that was a hit.
func readThrough(s *readcache.Store, sc *readcache.Scope, off int64, p []byte) bool {
	if s.Read(keyOf(sc, off), p) {
		return true
	}
	if s.Admit(keyOf(sc, off), len(p)) {
		fill(sc, off, p)
	}
	return false
}

func TestScansEvictNothing(t *testing.T) {
	const size, hotBlocks = 8 * mib, 4 * mib / block
	for _, request := range []int{block, 64 << 10, mib} {
		s := newStore(t, size)
		hot, scanned, p := s.NewScope(), s.NewScope(), make([]byte, request)
		readHot := func() (hits int) {
			for i := range int64(hotBlocks) {
				if readThrough(s, hot, i*block, p[:block]) {
					hits++
				}
			}
			return hits
		}
		if hits := readHot() + readHot(); hits != 0 {
			t.Errorf("%d blocks were cached at their first miss", hits)
		}
		readHot()
		before := readHot()
		for range 3 {
			for off := int64(0); off < 10*size; off += int64(request) {
				readThrough(s, scanned, off, p)
			}
		}
		if after := readHot(); before < hotBlocks*7/10 || after < before*9/10 {
			t.Errorf("of %d blocks, %d hit before scans in %d bytes, and %d after", hotBlocks, before, request, after)
		}
	}
}

func TestBlockThatIsHitOutlastsOthers(t *testing.T) {
	s := newStore(t, setBytes)
	sc, p := s.NewScope(), content(1)
	for i := range int64(100) {
		fill(sc, i*block, p)
		if !s.Read(keyOf(sc, 0), p) {
			t.Fatalf("it was evicted by block %d", i)
		}
	}
}

func TestNoAllocations(t *testing.T) {
	s := newStore(t, mib)
	sc, p := s.NewScope(), make([]byte, 4*block)
	allocations := testing.AllocsPerRun(100, func() {
		s.Admit(keyOf(sc, 0), len(p))
		if s.Read(keyOf(sc, 0), p) || !fill(sc, 0, p) || !s.Read(keyOf(sc, 0), p) {
			t.Fatal("want a miss, a fill and a hit")
		}
		change(sc, blocks(0, 4))
	})
	if allocations != 0 {
		t.Errorf("%v allocations for a miss, a fill, a hit and a change", allocations)
	}
}
