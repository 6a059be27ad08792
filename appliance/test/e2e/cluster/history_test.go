package cluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// Clients on all nodes access a few sectors, each of which is modeled as a register.
const (
	registers   = 8
	clients     = 6
	registersAt = 64 * mib
	historyTime = 6 * time.Second
	pace        = 2 * time.Millisecond
	judgeLimit  = 2 * time.Minute
)

// registerAccess is a client's operation on a register.
type registerAccess struct {
	register int
	verb     accessKind
	value    uint64 // written
	expected uint64 // by COMPARE AND WRITE
}

type accessKind byte

const (
	reading accessKind = iota
	writing
	swapping
	repeating // a write whose answer was lost, and which may have been made once more
)

// accessResult is the outcome of an access. If it is unknown, the access may take effect at any
// time.
type accessResult struct {
	value   uint64 // read
	swapped bool
	unknown bool
}

func registerModel() porcupine.Model {
	return (&porcupine.NondeterministicModel{
		Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
			out := make([][]porcupine.Operation, registers)
			for _, o := range history {
				r := o.Input.(registerAccess).register
				out[r] = append(out[r], o)
			}
			return out
		},
		Init: func() []any { return []any{uint64(0)} },
		Step: func(state, input, output any) []any {
			return input.(registerAccess).step(state.(uint64), output.(accessResult))
		},
		Equal: func(a, b any) bool { return a == b },
	}).ToModel()
}

// step returns the values that the register may have after the access, or none if the result is
// impossible.
func (a registerAccess) step(state uint64, o accessResult) []any {
	fits := state == a.expected
	switch {
	case a.verb == reading && o.value == state:
		return []any{state}
	case a.verb == writing:
		return []any{a.value}
	case a.verb == repeating:
		return []any{state, a.value}
	case a.verb == swapping && fits && (o.unknown || o.swapped):
		return []any{a.value}
	case a.verb == swapping && !fits && (o.unknown || !o.swapped):
		return []any{state}
	}
	return nil
}

// killInterval is a time in which a coordinator was killed.
type killInterval struct{ from, to time.Duration }

// addRepeatedWrites allows a second execution of writes that a killed coordinator left unanswered.
// Their node resends them to the successor, as a multipath initiator does after a controller fails.
func addRepeatedWrites(history []porcupine.Operation, kills []killInterval) []porcupine.Operation {
	all := slices.Clone(history)
	for _, o := range history {
		a := o.Input.(registerAccess)
		cut := func(k killInterval) bool { return o.Call <= int64(k.to) && o.Return >= int64(k.from) }
		if a.verb != writing || o.Return == math.MaxInt64 || !slices.ContainsFunc(kills, cut) {
			continue
		}
		a.verb = repeating
		o.Input, o.ClientId = a, -len(all)
		all = append(all, o)
	}
	return all
}

// historyClient records its operations. Each client tries the nodes in a different order.
type historyClient struct {
	b       *testCluster
	id      int
	session *load.Session
	at      int
	verbs   []accessKind
	values  *atomic.Uint64
	began   time.Time
	random  *rand.Rand
	history []porcupine.Operation
}

func (h *historyClient) run(stop <-chan struct{}) error {
	last := map[int]uint64{}
	for {
		select {
		case <-stop:
			return nil
		case <-time.After(pace):
		}
		if !h.connected() {
			continue
		}
		verb := h.verbs[h.random.IntN(len(h.verbs))]
		a := registerAccess{register: h.random.IntN(registers), verb: verb, value: h.values.Add(1)}
		a.expected = last[a.register]
		call := time.Since(h.began)
		o, err := h.do(a)
		done := int64(time.Since(h.began))
		switch {
		case errors.Is(err, load.ErrPath):
			h.session.Close()
			h.session, h.at = nil, h.at+1
			o.unknown, done = true, math.MaxInt64
		case err != nil:
			return fmt.Errorf("client %d: %+v: %w", h.id, a, err)
		case o.unknown:
			done = math.MaxInt64
		case a.verb == reading:
			last[a.register] = o.value
		}
		if a.verb == reading && o.unknown {
			continue
		}
		h.history = append(h.history, porcupine.Operation{ClientId: h.id, Input: a, Output: o, Call: int64(call), Return: done})
		if done == math.MaxInt64 {
			h.id += clients // a client has one operation at a time: this one never ends
		}
	}
}

func (h *historyClient) connected() bool {
	if h.session != nil {
		return true
	}
	n := h.b.Nodes[h.at%len(h.b.Nodes)]
	s, err := load.TryLogin(h.b.ctx, n.Portal(), lab.ClusterTarget,
		fmt.Sprintf("iqn.2026-01.lunar.test:historian-%d", h.id%clients), uint32(100+h.id), 8*time.Second)
	if err != nil || s.DeclareMultipath() != nil {
		h.at++
		return false
	}
	h.session = s
	return true
}

// do sends a command, retrying after temporary refusals and unit attentions.
func (h *historyClient) do(a registerAccess) (o accessResult, err error) {
	at := registersAt + int64(a.register)*load.Block
	cdb, out, want := load.Read(at, load.Block), []byte(nil), load.Block // the read cache keeps only whole blocks
	switch a.verb {
	case writing:
		cdb, out, want = load.Write(at, load.Sector, false), sector(a.value), 0
	case swapping:
		cdb, out, want = load.CompareAndWrite(at, 1), append(sector(a.expected), sector(a.value)...), 0
	}
	for {
		answer, err := h.session.Do(cdb, out, want)
		switch {
		case err != nil:
			return o, err
		case answer.Status == scsi.Good:
			o.swapped = a.verb == swapping
			if a.verb == reading {
				o.value = binary.BigEndian.Uint64(answer.Data)
			}
			return o, nil
		case answer.Key() == 0xE:
			return o, nil
		case load.Unavailable(&answer):
			return o, load.ErrPath
		case (answer.Key() == 0xB || answer.Key() == 4) && a.verb == swapping: // in doubt
			o.unknown = true
			return o, nil
		case answer.Status == scsi.Busy, answer.Key() == 6:
		default:
			return o, answer.Err()
		}
	}
}

func sector(value uint64) []byte {
	data := make([]byte, load.Sector)
	binary.BigEndian.PutUint64(data, value)
	return data
}

// TestHistory checks that reads, writes and COMPARE AND WRITEs through all nodes are linearizable,
// apart from resent writes, while the volume moves and its coordinator is killed.
func TestHistory(t *testing.T) {
	b := newTestCluster(t, 3)
	b.cacheSharedRegisters()
	verbs := []accessKind{reading, writing, swapping}
	b.checkHistory(t, verbs, func(began time.Time) []killInterval { return b.moveAndKill(t, began) })
	b.ejectAndCheck()
}

// TestHistoryOnOneNode has reads that the read cache serves between the writes, since a single node caches all blocks.
func TestHistoryOnOneNode(t *testing.T) {
	const leastHits = 200
	b := newTestCluster(t, 1)
	var waitErr error
	verbs := []accessKind{reading, reading, reading, writing} // a block in use by COMPARE AND WRITE is not cached
	b.checkHistory(t, verbs, func(time.Time) []killInterval {
		waitErr = lab.Poll(time.Minute, func() error {
			if hits := b.counters(b.Nodes[0]).CachedReads; hits < leastHits {
				return fmt.Errorf("the read cache has had %d hits, not %d", hits, leastHits)
			}
			return nil
		})
		return nil
	})
	labtest.Check(t, waitErr)
}

// cacheSharedRegisters shares the blocks of two registers with a clone, and waits until the coordinator's read
// cache serves them. Their values stay 0.
func (b *testCluster) cacheSharedRegisters() {
	const length = 2 * load.Block
	n, err := b.Coordinator(b.ctx)
	labtest.Check(b.t, err)
	disk := load.NewDisk(load.NewLatencyLog(), lab.ClusterTarget, "iqn.2026-01.lunar.test:reader",
		load.Path{Name: n.Name, Portal: n.Portal()})
	defer disk.Close()
	data := make([]byte, length)
	for at := load.Sector; at < length; at += load.Block {
		data[at] = 1
	}
	_, err = disk.Do(b.ctx, load.Direct, load.Write(registersAt, length, false), data, 0)
	labtest.Check(b.t, err)
	_, err = n.API.CreateImage(b.ctx, api.CreateImage{Image: lab.ClusterVolume + "/clone.img", From: lab.ClusterImage})
	labtest.Check(b.t, err)
	time.Sleep(time.Second) // a request just after a first write would be refused, and not be repeated for 10 s
	labtest.Check(b.t, lab.Poll(time.Minute, func() error {
		_, err := disk.Do(b.ctx, load.Direct, load.Read(registersAt, length), nil, length)
		if err == nil && b.counters(n).CachedReads == 0 {
			return errors.New("the read cache has had no hit")
		}
		return err
	}))
}

// checkHistory runs the clients until meanwhile returns, and judges their history.
func (b *testCluster) checkHistory(t *testing.T, verbs []accessKind, meanwhile func(began time.Time) []killInterval) {
	t.Helper()
	var values atomic.Uint64
	began, stop := time.Now(), make(chan struct{})
	all := make([]*historyClient, clients)
	failed := make([]error, clients)
	var running sync.WaitGroup
	for i := range all {
		h := &historyClient{
			b: b, id: i, at: i, verbs: verbs, values: &values, began: began, random: rand.New(rand.NewPCG(uint64(i), 4)),
		}
		all[i] = h
		running.Go(func() { failed[i] = h.run(stop) })
	}
	kills := meanwhile(began)
	close(stop)
	running.Wait()
	labtest.Check(t, errors.Join(failed...))
	var history []porcupine.Operation
	unknown := 0
	for _, h := range all {
		history = append(history, h.history...)
		unknown += h.id / clients
		if h.session != nil {
			h.session.Close()
		}
	}
	judged := addRepeatedWrites(history, kills)
	if verdict := porcupine.CheckOperationsTimeout(registerModel(), judged, judgeLimit); verdict != porcupine.Ok {
		t.Errorf("the history of %d operations is %s", len(history), verdict)
		logViolations(t, judged)
	}
	t.Logf("%d operations on %d registers, %d of unknown outcome", len(history), registers, unknown)
}

// logViolations prints the history of each register that is not linearizable, up to the violation.
func logViolations(t *testing.T, history []porcupine.Operation) {
	t.Helper()
	const shown = 40
	for _, ops := range registerModel().Partition(history) {
		slices.SortFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
		last := sort.Search(len(ops), func(n int) bool { return !porcupine.CheckOperations(registerModel(), historyUntil(ops, n)) })
		if last == len(ops) {
			continue
		}
		seen := historyUntil(ops, last)
		slices.SortFunc(seen, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
		for _, o := range seen[max(0, len(seen)-shown):] {
			t.Logf("client %d, %v to %v: %+v → %+v", o.ClientId, time.Duration(o.Call), time.Duration(o.Return), o.Input, o.Output)
		}
	}
}

// historyUntil returns the history when operation n ended. Those in flight may have taken effect.
func historyUntil(ops []porcupine.Operation, n int) []porcupine.Operation {
	var seen []porcupine.Operation
	for i, o := range ops {
		if i > n && (o.Call > ops[n].Return || o.Input.(registerAccess).verb == reading) {
			continue
		}
		if i > n {
			o.Return, o.Output, o.ClientId = math.MaxInt64, accessResult{unknown: true}, o.ClientId+1_000_000+i
		}
		seen = append(seen, o)
	}
	return seen
}

// moveAndKill alternately moves the volume and kills its coordinator. It returns the times of the
// kills.
func (b *testCluster) moveAndKill(t *testing.T, began time.Time) (kills []killInterval) {
	t.Helper()
	for n := 0; time.Since(began) < historyTime; n++ {
		time.Sleep(500 * time.Millisecond)
		c, err := b.Coordinator(b.ctx)
		labtest.Check(t, err)
		if n%2 == 0 {
			labtest.Check(t, b.Move(b.ctx, b.Others(c)[n/2%2]))
			continue
		}
		from := time.Since(began)
		c.Kill()
		kills = append(kills, killInterval{from, time.Since(began)})
		b.awaitSuccessor(c)
		labtest.Check(t, c.Restart(b.ctx))
	}
	return kills
}

// TestHistoryCanFail proves that the model refuses what no disk could have done.
func TestHistoryCanFail(t *testing.T) {
	write := func(value uint64, call, end int64) porcupine.Operation {
		return porcupine.Operation{Input: registerAccess{verb: writing, value: value}, Output: accessResult{}, Call: call, Return: end}
	}
	read := func(value uint64, call, end int64) porcupine.Operation {
		return porcupine.Operation{ClientId: 1, Input: registerAccess{verb: reading},
			Output: accessResult{value: value}, Call: call, Return: end}
	}
	swap := func(expected, value uint64, swapped bool, call, end int64) porcupine.Operation {
		return porcupine.Operation{ClientId: 2, Input: registerAccess{verb: swapping, value: value, expected: expected},
			Output: accessResult{swapped: swapped}, Call: call, Return: end}
	}
	ghost := []porcupine.Operation{write(1, 0, 10), read(1, 2, 3), write(2, 4, 5), read(2, 6, 7), read(1, 8, 9)}
	for name, c := range map[string]struct {
		history []porcupine.Operation
		ok      bool
	}{
		"made twice":            {ghost, false},
		"made twice at a kill":  {addRepeatedWrites(ghost, []killInterval{{3, 4}}), true},
		"kill after the answer": {addRepeatedWrites(ghost, []killInterval{{11, 12}}), false},
		"read after write":      {[]porcupine.Operation{write(1, 0, 1), read(1, 2, 3)}, true},
		"lost write":            {[]porcupine.Operation{write(1, 0, 1), read(0, 2, 3)}, false},
		"old after new":         {[]porcupine.Operation{write(1, 0, 10), read(1, 1, 2), read(0, 3, 4)}, false},
		"late, but unknown":     {[]porcupine.Operation{write(1, 0, math.MaxInt64), read(0, 2, 3), read(1, 4, 5)}, true},
		"two swaps of one":      {[]porcupine.Operation{swap(0, 1, true, 0, 1), swap(0, 2, true, 2, 3)}, false},
		"swap that miscompared": {[]porcupine.Operation{write(1, 0, 1), swap(0, 2, false, 2, 3)}, true},
	} {
		if got := porcupine.CheckOperations(registerModel(), c.history); got != c.ok {
			t.Errorf("%s: %v, want %v", name, got, c.ok)
		}
	}
}
