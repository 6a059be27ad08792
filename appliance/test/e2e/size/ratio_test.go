package size

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/datapath/protocol"
	"lunar/internal/bars"
)

const unit = int64(protocol.DefaultAllocationUnit)

const ratioRounds = 5

// interleave calls both measurements in each round, in changing order, and returns their results by round. A first round
// warms up and does not count.
func interleave(rounds int, first, second func() time.Duration) (a, b []time.Duration) {
	var results [2][]time.Duration
	for turn := range 2 * (1 + labtest.Runs(rounds)) {
		which := (turn + turn/2) % 2
		results[which] = append(results[which], []func() time.Duration{first, second}[which]())
	}
	return results[0][1:], results[1][1:]
}

// inTurns returns the medians of interleaved measurements.
func inTurns(rounds int, first, second func() time.Duration) (a, b time.Duration) {
	as, bs := interleave(rounds, first, second)
	return labtest.Median(as), labtest.Median(bs)
}

// medianRound returns the results of the round with the median ratio. If rounds are short, a change in the machine's
// speed affects both results of a round, and so cancels out.
func medianRound(rounds int, first, second func() time.Duration) (a, b time.Duration) {
	as, bs := interleave(rounds, first, second)
	ratios := make([]float64, len(as))
	for i := range ratios {
		ratios[i] = as[i].Seconds() / bs[i].Seconds()
	}
	median := slices.Index(ratios, labtest.Median(ratios))
	return as[median], bs[median]
}

func timed(do func()) time.Duration {
	began := time.Now()
	do()
	return time.Since(began)
}

// judgeSpeed compares the times that the same work has taken.
func (s *site) judgeSpeed(what string, took, reference time.Duration, bar float64) {
	s.t.Helper()
	ratio := reference.Seconds() / took.Seconds()
	s.t.Logf("%s: %.2f (%v, against %v)", what, ratio, took.Round(time.Millisecond), reference.Round(time.Millisecond))
	if ratio < bar {
		bars.Missed(s.t, "%s is %.2f; the bar is %.2f", what, ratio, bar)
	}
}

// useFormat sets the snapshot format at the coordinator, which so knows it at once.
func (s *site) useFormat(format api.SnapshotFormat) {
	s.t.Helper()
	_, err := s.coordinator().API.SetSnapshotFormat(s.ctx, lab.ClusterVolume, api.SetSnapshotFormat{Format: format})
	s.check(err)
}

// snapshot takes a finished snapshot, and returns its full name.
func (s *site) snapshot(im *image, name string) string {
	s.t.Helper()
	_, err := s.Nodes[0].API.CreateSnapshot(s.ctx, api.CreateSnapshot{Images: []string{im.name()}, Name: name, Wait: true})
	s.check(err)
	return im.name() + "@" + name
}

// scatteredOffsets returns the starts of that many different allocation units.
func scatteredOffsets(random *rand.Rand, im *image, count int) (offsets []int64) {
	for taken := map[int64]bool{}; len(offsets) < min(count, int(im.size/unit)); {
		if offset := random.Int64N(im.size/unit) * unit; !taken[offset] {
			taken[offset] = true
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// connectMany returns hosts for a queue of that depth, since each host has one command under way.
func (s *site) connectMany(n *lab.ClusterNode, im *image, depth int) (hosts []*host) {
	s.t.Helper()
	for range depth {
		h := s.connect(n, im)
		s.check(h.read(0)) // takes the unit attention
		hosts = append(hosts, h)
	}
	return hosts
}

// writeAll writes a block at each offset, and returns how long that took.
func (s *site) writeAll(hosts []*host, offsets []int64) time.Duration {
	s.t.Helper()
	var next atomic.Int64
	errs := make([]error, len(hosts))
	took := timed(func() {
		var writing sync.WaitGroup
		for k, h := range hosts {
			writing.Go(func() {
				for i := next.Add(1); i <= int64(len(offsets)) && errs[k] == nil; i = next.Add(1) {
					errs[k] = h.write(offsets[i-1])
				}
			})
		}
		writing.Wait()
	})
	s.check(errors.Join(errs...))
	return took
}

// writeOnce is writeAll through new sessions, which it ends. An idle session would miss its pings.
func (s *site) writeOnce(n *lab.ClusterNode, im *image, depth int, offsets []int64) time.Duration {
	s.t.Helper()
	hosts := s.connectMany(n, im, depth)
	defer disconnect(hosts)
	return s.writeAll(hosts, offsets)
}

// nextWrites returns a measurement that writes at the next count offsets, cyclically. count divides their number.
func (s *site) nextWrites(hosts []*host, offsets []int64, count int) func() time.Duration {
	next := 0
	return func() time.Duration {
		part := offsets[next : next+count]
		next = (next + count) % len(offsets)
		return s.writeAll(hosts, part)
	}
}

func disconnect(hosts []*host) {
	for _, h := range hosts {
		h.session.Close()
	}
}
