package protocol

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"

	"lunar/datapath/layout"
)

const (
	cacheImages  = 3
	cacheBlocks  = 4 // of an image; a region has two, which form one allocation unit
	cacheRegions = cacheBlocks * simBlock / Region
	cacheRounds  = 600
	noAddress    = -1
)

// wholeImage is the range of all blocks of an image.
var wholeImage = layout.Range{Len: cacheBlocks * simBlock}

// blocksIn yields the blocks of an image that overlap r.
func blocksIn(r layout.Range) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for b := range int64(cacheBlocks) {
			if r.Overlaps(at(b)) && !yield(b) {
				return
			}
		}
	}
}

// addressIn returns the address on the device of a block in the extent.
func addressIn(e layout.Extent, b int64) int64 {
	return e.Clip(at(b).Off, at(b).End()).DevOff / simBlock
}

// cacheFile is an image in the file system.
type cacheFile struct {
	index   int
	address [cacheBlocks]int64
	changes [cacheBlocks]int // of each block's content
}

// cacheSim is the world of the read cache's simulation.
type cacheSim struct {
	cacheMutant
	rng        *rand.Rand
	round      int
	soleWriter bool // other nodes are granted reading only, as on a mirror
	faultOdds  int  // one round in so many has a fault
	changeOdds int  // one request in so many changes an image

	disk         [cacheImages*cacheBlocks + 1]int
	wasDelegated [cacheImages*cacheBlocks + 1]bool // by address, since it was allocated
	files        [cacheImages]*cacheFile
	marked       bool // the volume's owner attribute says that other nodes may have delegations
	values       int  // the last one written

	nodes       [simNodes]*cacheNode
	processes   int
	coordinator *cacheCoordinator // of the latest term
	tasks       []*cacheTask

	only    string // the one invariant that counts, or "" for all
	failure error
	tally   map[string]int
	trace   func(format string, args ...any) // may be nil
}

func newCacheSim(seed uint64, m cacheMutant, tally map[string]int) *cacheSim {
	s := &cacheSim{cacheMutant: m, rng: rand.New(rand.NewPCG(seed, 0x106)), tally: tally}
	s.soleWriter = s.oneIn(4)
	s.faultOdds = 20 << s.rng.IntN(4)
	s.changeOdds = 3 << s.rng.IntN(3)
	for i := range s.files { // a template and its clones
		s.files[i] = &cacheFile{index: i}
		for b := range int64(cacheBlocks) {
			s.disk[b] = s.newValue()
			if s.files[i].address[b] = b; s.oneIn(4) {
				s.files[i].address[b] = noAddress
			}
		}
	}
	for i := range s.nodes {
		s.nodes[i] = s.newNode()
	}
	s.elect(s.nodes[0], 1)
	return s
}

func (s *cacheSim) oneIn(n int) bool { return s.rng.IntN(n) == 0 }

func (s *cacheSim) newValue() int {
	s.values++
	return s.values
}

// note counts an event on a node.
func (s *cacheSim) note(n *cacheNode, event string) {
	s.tally[event]++
	if s.trace != nil {
		s.trace("%d: %s: %s", s.round, n.id, event)
	}
}

func (s *cacheSim) violate(invariant, format string, args ...any) {
	if s.failure == nil && (s.only == "" || s.only == invariant) {
		s.failure = fmt.Errorf("round %d: %s: %s", s.round, invariant, fmt.Sprintf(format, args...))
	}
}

// must returns the result of a call that the simulation gives no reason to fail.
func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

// cacheTask is an activity of a node. Only one runs at a time, from one wait to its next.
type cacheTask struct {
	name      string
	node      *cacheNode
	abandoned func() bool // it will never continue
	ready     func() bool
	delay     int // it continues in one of so many rounds
	ended     bool

	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool
}

// taskStopped is the panic that unwinds an abandoned task.
type taskStopped struct{}

func always() bool { return true }

// spawn starts a task later. Some tasks are slow, so that others overtake them.
func (s *cacheSim) spawn(n *cacheNode, name string, abandoned func() bool, body func(*cacheTask)) *cacheTask {
	t := &cacheTask{name: name, node: n, abandoned: abandoned, ready: always, delay: 1 + s.rng.IntN(2)}
	if s.oneIn(10) {
		t.delay = 12
	}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if cause := recover(); cause != nil && cause != (taskStopped{}) {
				panic(cause)
			}
		}()
		t.yield = yield
		body(t)
	})
	s.tasks = append(s.tasks, t)
	return t
}

// await lets other tasks run, and returns at a moment at which ready holds.
func (t *cacheTask) await(ready func() bool) {
	t.ready = ready
	if !t.yield(struct{}{}) {
		panic(taskStopped{})
	}
}

// pause lets other tasks run.
func (t *cacheTask) pause() { t.await(always) }

func (s *cacheSim) run() error {
	for ; s.round < cacheRounds && s.failure == nil; s.round++ {
		if s.oneIn(s.faultOdds) {
			s.injectFault()
		}
		for _, n := range s.nodes {
			s.supervise(n)
			n.act()
		}
		s.coordinator.act()
		for _, t := range s.tasks {
			s.advance(t)
		}
		s.tasks = slices.DeleteFunc(s.tasks, func(t *cacheTask) bool { return t.ended })
	}
	for _, t := range s.tasks {
		t.stop()
	}
	return s.failure
}

func (s *cacheSim) advance(t *cacheTask) {
	switch {
	case t.abandoned():
		t.stop()
		t.ended = true
	case !t.node.stopped && s.oneIn(t.delay) && t.ready():
		if s.trace != nil {
			s.trace("%d: %s: %s continues", s.round, t.node.id, t.name)
		}
		_, more := t.resume()
		t.ended = !more
		s.checkDelegations()
	}
}

func (s *cacheSim) injectFault() {
	c, n := s.coordinator, s.nodes[s.rng.IntN(simNodes)]
	switch s.rng.IntN(5) {
	case 0:
		s.note(n, "stop")
		n.stopped = true
	case 1, 2:
		s.note(n, "partition")
		n.isolated = true
	case 3:
		if c.isAlive() && !c.node.stopped {
			s.note(c.node, "file system shuts down")
			c.end()
		}
	default:
		if c.isAlive() && !c.handingOver {
			c.handingOver = true
			c.spawn("handover", c.handOver)
		}
	}
}

// supervise does what the cluster does about a node: it fences, restarts or elects it.
func (s *cacheSim) supervise(n *cacheNode) {
	switch c := s.coordinator; {
	case !n.hasLease:
		if n.stopped && s.oneIn(20) {
			s.note(n, "resume after the lease")
			n.stopped = false
		} else if !n.stopped && s.oneIn(40) {
			s.note(n, "restart")
			n.exited = true
			s.nodes[slices.Index(s.nodes[:], n)] = s.newNode()
		}
	case (n.stopped || n.isolated || n.fenced) && s.oneIn(50):
		s.note(n, "lease ends")
		n.hasLease = false
		n.fenced = true
	case n.fenced:
	case n.stopped || n.isolated:
		if s.oneIn(30) {
			s.note(n, "agent cuts the disk path")
			n.fenced = true
		} else if s.oneIn(40) {
			s.note(n, "recover")
			n.stopped, n.isolated = false, false
		}
	case (c.term.Ended() || c.node.mayBeExpelled()) && s.oneIn(6):
		s.elect(n, c.term.Epoch()+1)
	}
}

// elect lets a node mount the volume, sometimes as a coordinator of release 0.8.
func (s *cacheSim) elect(n *cacheNode, epoch uint64) {
	oldRelease := epoch > 1 && s.oneIn(4)
	switch {
	case oldRelease && s.marked && !s.oldReleaseMounts:
		s.note(n, "release 0.8 refuses")
		return
	case oldRelease:
		s.note(n, "release 0.8 mounts")
	default:
		s.note(n, "mount")
	}
	s.coordinator = newCacheCoordinator(n, epoch, oldRelease)
}

// owners returns how many blocks of files are at the address.
func (s *cacheSim) owners(address int64) (n int) {
	for _, f := range s.files {
		for _, a := range f.address {
			if a == address {
				n++
			}
		}
	}
	return n
}

// onDisk returns a block as FIEMAP shows it.
func (s *cacheSim) onDisk(f *cacheFile, b int64) layout.Extent {
	e := layout.Extent{FileOff: at(b).Off, Len: simBlock, State: layout.Hole}
	if address := f.address[b]; address != noAddress {
		e.DevOff = address * simBlock
		if e.State = layout.Written; s.owners(address) > 1 {
			e.State = layout.Shared
		}
	}
	return e
}

func (s *cacheSim) content(f *cacheFile, b int64) int {
	if f.address[b] == noAddress {
		return 0
	}
	return s.disk[f.address[b]]
}

// writeFile writes through the file system, which copies a shared block to the lowest free address.
func (s *cacheSim) writeFile(f *cacheFile, b int64, value int) {
	if value != s.content(f, b) {
		s.recordChange(f, b)
	}
	if s.onDisk(f, b).State != layout.Written {
		var free int64
		for s.owners(free) > 0 {
			free++
		}
		if s.wasDelegated[free] {
			s.note(s.coordinator.node, "delegated address reused")
		}
		s.wasDelegated[free] = false
		f.address[b] = free
	}
	s.disk[f.address[b]] = value
}

// remap frees a block, or lets it share another one.
func (s *cacheSim) remap(f *cacheFile, b, address int64) {
	s.recordChange(f, b)
	f.address[b] = address
}

// recordChange is called whenever the content of a block changes.
func (s *cacheSim) recordChange(f *cacheFile, b int64) {
	f.changes[b]++
	for _, n := range s.nodes {
		h := n.images[f.index]
		if !h.canHit() {
			continue
		}
		if scope := h.privateScope(); scope != nil && n.store.find(cacheKey{scope, b}) != nil {
			s.violate(removeBeforeChange, "block %d of image %d changes, and %s has it", b, f.index, n.id)
		}
	}
}

// checkDelegations checks DelegatedStays. A node that is stopped counts, because it may resume at any time.
func (s *cacheSim) checkDelegations() {
	if s.only != "" && s.only != delegatedStays {
		return
	}
	for _, n := range s.nodes {
		for _, h := range n.images {
			if h.held.Extents() == nil || !h.canHit() {
				continue
			}
			for b := range int64(cacheBlocks) {
				if address := h.delegatedAddress(b); address != noAddress {
					s.checkDelegation(h, b, address)
				}
			}
		}
	}
}

func (s *cacheSim) checkDelegation(h *cacheHolder, b, address int64) {
	f := h.file
	if f.address[b] != address || s.disk[address] != h.promised[b] {
		s.violate(delegatedStays, "%s has block %d of image %d as %d at %d; it is %d at %d",
			h.node.id, b, f.index, h.promised[b], address, s.content(f, b), f.address[b])
	}
	for _, writer := range s.nodes {
		if writer.images[f.index].mayWrite(b) {
			s.violate(delegatedStays, "%s has block %d of image %d, and %s may write it",
				h.node.id, b, f.index, writer.id)
		}
	}
}
