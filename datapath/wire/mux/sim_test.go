package mux

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

// simulation has hosts on two nodes use a few images while the network, the lanes and the disk fail. The seed fixes the
// random numbers, but not the order of goroutines and maps, so a replay may need -count.
type simulation struct {
	*cluster

	mu         sync.Mutex // guards what follows, and the changes
	changes    []*change  // by ID, which is also the change's sector
	unanswered map[simImage][]*change
	released   [][]byte // buffers of completed requests, cleared
	outcomes   map[string]int
}

type simImage struct {
	path *DataPath
	id   int
}

// change is a write or an unmap.
type change struct {
	deadline time.Time
	applied  bool
	over     string // the event after which it must not take effect
}

func TestSimulation(t *testing.T) {
	outcomes, list := map[string]int{}, seeds.List(t, 30)
	for _, seed := range list {
		passed := t.Run(fmt.Sprint("LUNAR_SEED=", seed), func(t *testing.T) {
			simulate(t, setup{seed: seed, lanes: 1 + int(seed%3), memory: 512 << 10 << (seed % 4)}, func(_ *testing.T, c *cluster) {
				(&simulation{cluster: c, unanswered: map[simImage][]*change{}, outcomes: outcomes}).run()
			})
		})
		if !passed {
			return
		}
	}
	t.Log(outcomes)
	if len(list) >= 30 && len(outcomes) < 5 {
		t.Error("some outcomes never occur")
	}
}

func (s *simulation) run() {
	var images []simImage
	short := func(o *DataPathOptions) {
		o.Idle = 50 * time.Millisecond
		o.DialTimeout = time.Second
		o.CallTimeout = time.Second
	}
	for _, d := range []*DataPath{s.path("n2", "v", short), s.path("n2", "w", short), s.path("n3", "v", short)} {
		images = append(images, simImage{d, 1}, simImage{d, 2})
		s.roundTrip(d, 3)
	}
	s.store.before(s.disk)
	s.network.faulty.Store(true)
	var hosts sync.WaitGroup
	for _, im := range slices.Repeat(images, 2) {
		hosts.Go(func() {
			for range 30 {
				time.Sleep(s.delay())
				s.step(im)
			}
		})
	}
	for range 20 {
		time.Sleep(s.network.upTo(400 * time.Millisecond))
		hosts.Go(s.fault)
	}
	hosts.Wait()
	s.network.faulty.Store(false)
	time.Sleep(10 * time.Second)
	if s.used() != 0 || s.store.opened.Load() != 0 || s.server.Connections() != 0 {
		s.t.Errorf("leak of %d bytes, %d exports, %d connections", s.used(), s.store.opened.Load(), s.server.Connections())
	}
	for _, p := range s.released {
		if bytes.Count(p, []byte{0}) != len(p) {
			s.t.Error("violation: a buffer was changed after its request had completed")
		}
	}
	s.store.hook.Store(nil)
	for _, im := range images {
		s.roundTrip(im.path, im.id)
	}
}

// delay is mostly short, and sometimes exceeds the timeouts.
func (s *simulation) delay() time.Duration {
	if s.network.intN(25) == 0 {
		return s.network.upTo(2 * time.Second)
	}
	return s.network.upTo(100 * time.Microsecond << s.network.intN(10))
}

func (s *simulation) fault() {
	n := s.network
	socket := n.recent(n.intN(4 * len(s.lanes)))
	switch n.intN(8) {
	case 0:
		socket.timeOut()
	case 1:
		pause(slices.Concat(s.lanes, s.server.lanes)[n.intN(2*len(s.lanes))], n.upTo(3*silenceLimit))
	case 2:
		s.exports.End(s.t.Context(), "v", "n2")
	case 3:
		n.down.Store(true)
		time.Sleep(n.upTo(300 * time.Millisecond))
		n.down.Store(false)
	case 4:
		socket.peer.hold(true)
		defer socket.peer.hold(false)
		fallthrough
	default:
		socket.hold(true)
		time.Sleep(n.upTo(time.Second))
		socket.hold(false)
	}
}

// disk acts as a coordinator: it checks the limit after a wait, and cannot cancel a change that has begun.
func (s *simulation) disk(ctx context.Context, a access) error {
	time.Sleep(s.delay())
	if !a.kind.isChange() {
		return ctx.Err()
	}
	if protocol.LimitOf(ctx).Passed() {
		return protocol.ErrStale
	}
	began := time.Now()
	time.Sleep(s.delay())
	s.mu.Lock()
	defer s.mu.Unlock()
	id := int(a.off / sector)
	c := s.changes[id]
	switch {
	case c.over != "":
		s.t.Errorf("violation: change %d takes effect after %s", id, c.over)
	case began.After(c.deadline):
		s.t.Errorf("violation: change %d begins after its deadline", id)
	case c.applied || !bytes.Equal(a.data, pattern(id, len(a.data))):
		s.t.Errorf("violation: change %d is repeated or has the wrong data", id)
	}
	c.applied = true
	return nil
}

// step makes one call, and checks its result.
func (s *simulation) step(im simImage) {
	n := s.network
	c := &change{deadline: time.Now().Add(n.upTo(2 * time.Second))}
	s.mu.Lock()
	id, earlier := len(s.changes), s.unanswered[im]
	s.changes = append(s.changes, c)
	s.mu.Unlock()
	kind := []frameKind{kindWrite, kindWrite, kindWrite, kindUnmap, kindRead, kindFlush, kindDrain}[n.intN(7)]
	r := protocol.Request{Call: image(im.id), Buf: pattern(id, sector<<n.intN(1+n.intN(9))), Write: kind == kindWrite}
	if kind.isChange() {
		r.Off = int64(id) * sector
		r.Limit = protocol.Limit{Deadline: c.deadline, Stated: protocol.StampOf(c.deadline) - 1}
	}
	err := s.call(im.path, kind, r)
	clear(r.Buf)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.released = append(s.released, r.Buf)
	switch {
	case errors.Is(err, errProtocol):
		s.t.Errorf("violation: %v", err)
	case err == nil:
		c.over = "its acknowledgement"
		for _, old := range earlier {
			old.over = "a Drain or a later acknowledged call"
			s.outcomes["drained"]++
		}
	case isUnanswered(err):
		s.unanswered[im] = append(s.unanswered[im], c)
		s.outcomes["unanswered"]++
		return
	case errors.Is(err, protocol.ErrUnsent):
		c.over = "ErrUnsent"
	case errors.Is(err, protocol.ErrStale):
		c.over = "ErrStale"
	default:
		s.t.Errorf("violation: call %d: %v", id, err)
	}
	s.outcomes[c.over]++
	if kind.isChange() && c.applied != (err == nil) {
		s.t.Errorf("violation: change %d returns %v, but applied is %v", id, err, c.applied)
	}
}

// call abandons some of its requests.
func (s *simulation) call(d *DataPath, kind frameKind, r protocol.Request) error {
	patience := time.Hour
	if s.network.intN(4) == 0 {
		patience = 1 + s.delay()
	}
	ctx, cancel := context.WithTimeout(protocol.WithLimit(s.t.Context(), r.Limit), patience)
	defer cancel()
	switch {
	case kind == kindDrain:
		return d.Drain(ctx, r.Call)
	case kind == kindFlush:
		return d.Flush(ctx, r.Call)
	case kind == kindUnmap:
		return d.Unmap(ctx, r.Call, []layout.Range{{Off: r.Off, Len: sector}})
	case s.network.intN(2) == 0:
		sent := s.send(d, s.network.intN(len(s.lanes)), r)
		defer context.AfterFunc(ctx, sent.abandon)()
		return sent.wait()
	case kind == kindWrite:
		return d.Write(ctx, r.Call, r.Buf, r.Off, false)
	}
	return d.Read(ctx, r.Call, r.Buf, r.Off)
}
