package iscsi

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/seeds"
	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// TestSimulation runs a whole server on a deterministic host against model initiators. One seed
// decides everything that happens, and time is that of a synctest bubble.
func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 300) {
		if simulate(t, seed); t.Failed() {
			return
		}
	}
}

func TestSimulationAbortsOverlappingPieces(t *testing.T) {
	for seed := range uint64(300) {
		if runSeed(t, seed, false).mostAborted == scsi.MaxPieceBuffers {
			return
		}
	}
	t.Error("no write was aborted with all its buffers at the disk")
}

// TestSimulationReplays: a seed that fails has to fail again.
func TestSimulationReplays(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		a, b := runSeed(t, seed, true), runSeed(t, seed, true)
		for i := range min(len(a.trace), len(b.trace)) {
			if a.trace[i] != b.trace[i] {
				t.Fatalf("seed %d, line %d: %s, then %s", seed, i, a.trace[i], b.trace[i])
			}
		}
	}
}

func simulate(t *testing.T, seed uint64) {
	w := runSeed(t, seed, false)
	if w.failure == nil {
		return
	}
	again := runSeed(t, seed, true)
	t.Errorf("%s\nseed %d: %v\nreplay with LUNAR_SEED=%d", again.tail(), seed, w.failure, seed)
}

func runSeed(t *testing.T, seed uint64, tracing bool) (w *simWorld) {
	synctest.Test(t, func(t *testing.T) {
		w = newWorld(t, seed, tracing)
		defer func() {
			if p := recover(); p != nil {
				w.fail("NoPanic", "%v\n%s", p, debug.Stack())
			}
		}()
		for range simRounds {
			w.runRandomSteps()
			w.quiesce()
		}
		w.end()
	})
	return w
}

const (
	simRounds = 2
	simSteps  = 350 // random steps in a round
	simTick   = 250 * time.Millisecond
	simTicks  = 8 // limit in a round; too few for the target to drop an initiator
	simLUNs   = 2
	simPorts  = 4
	simTail   = 400 // lines of the trace that a failure shows
)

// simWorld holds the server, its simulated host and the model initiators.
type simWorld struct {
	rnd     *rand.Rand
	failure error
	tracing bool
	trace   []string

	server  *Server
	options Options
	target  *scsi.Target
	units   []*scsi.LogicalUnit
	portal  *portalListener
	lanes   []*simLane
	sockets []*simSocket
	pool    *simPool
	disks   []*simDisk
	ports   []*simPort
	conns   []*simConn // those that the target may still know
	tasks   []*simManagement
	gate    *turnstile // nil: no LUN has a limit

	clock    int // of commands' beginnings and ends
	order    int // of requests
	commands uint32
	writes   map[uint32]*simCommand
	history  [][][]*simCommand // writes by LUN and block, as issued

	slow      bool // no backend call ends
	faulty    bool // backend calls fail
	wasFaulty bool
	tight     bool // the pool has been limited
	remapped  bool // a LUN has been away
	unordered bool // no command is ORDERED, so more of them overlap
	mutes     bool // initiators may fall silent
	cold      bool // a cold reset may end any session
	leaving   bool // the target asks everyone to log out
	ticks     int

	smallPieces bool // most transfers have several pieces
	mostAborted int  // pieces of one write that were at a disk when its abort was sent
}

func newWorld(t *testing.T, seed uint64, tracing bool) *simWorld {
	w := &simWorld{rnd: rand.New(rand.NewPCG(seed, 0x15c51)), tracing: tracing, writes: map[uint32]*simCommand{}}
	w.pool = newSimPool(w)
	w.options = w.drawOptions()
	if w.smallPieces = seed%5 < 2; w.smallPieces {
		w.options.FirstBurst = 512
	}
	s, err := New(w.options)
	if err != nil {
		t.Fatal(err)
	}
	w.server = s
	s.pieceSize = pickOne(w.rnd, 512, 4096, 16<<10, scsi.MaxData)
	if w.smallPieces {
		s.pieceSize = 512
	}
	s.overflowLimit = pickOne(w.rnd, 0, 16<<10, baseOverflow)
	if w.rnd.IntN(3) == 0 {
		s.opts.ConnectionBytes, w.tight = 32<<10, true // Validate wants more
	}
	if seed%8 == 1 {
		s.spare.Store(scsi.MaxData + 32<<10)
	}
	if seed%4 == 1 {
		w.tight = true
		for _, r := range s.reactors {
			r.shares.budget = pickOne(w.rnd, 16<<10, 64<<10, 256<<10)
		}
	}
	w.portal = &portalListener{Portal: Portal{Group: 1, Advertise: "target:3260"}, server: s}
	s.listeners.Store(&[]*portalListener{w.portal})
	w.target = scsi.NewTarget(testTarget, scsi.TargetOptions{Buffers: w.pool, Post: func(lane int, fn func()) error { return w.lanes[lane].Post(fn) }})
	for lun := range simLUNs {
		d := &simDisk{world: w, lun: lun, data: make([]byte, simBlocks*512)}
		lu, err := scsi.NewLogicalUnit(d, scsi.UnitOptions{NAA: []byte("\x61lunar-test-000" + fmt.Sprint(lun)), Serial: fmt.Sprint(lun)})
		if err != nil {
			t.Fatal(err)
		}
		w.disks, w.units = append(w.disks, d), append(w.units, lu)
		w.history = append(w.history, make([][]*simCommand, simBlocks))
		if err := w.target.Map(uint16(lun), lu); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.AddTarget(Export{Name: testTarget, Target: w.target}); err != nil {
		t.Fatal(err)
	}
	for i := range simPorts { // two initiators with two ports each
		w.ports = append(w.ports, &simPort{index: i, name: testInitiator + fmt.Sprint(i/2), isid: [6]byte{0x80, 0, 0, 0, 0, byte(i % 2)}})
	}
	w.fillPools()
	w.mutes, w.unordered = w.rnd.IntN(4) == 0, w.rnd.IntN(2) == 0
	if seed%3 == 0 {
		w.limit()
	}
	return w
}

func (w *simWorld) drawOptions() Options {
	for i := range 1 + w.rnd.IntN(2) {
		w.lanes = append(w.lanes, &simLane{world: w, index: i})
	}
	o := Options{
		Buffers: w.pool, Log: slog.New(slog.DiscardHandler),
		QueueDepth: pickOne(w.rnd, 1, 2, 4, 8, 32), ReceiveBuffer: pickOne(w.rnd, 4<<10, 16<<10, 64<<10),
		MaxRecvData: pickOne(w.rnd, 512, 4096, 16<<10, 64<<10), MaxBurst: pickOne(w.rnd, 1024, 16<<10, 64<<10), MaxR2T: pickOne(w.rnd, 1, 4, 8),
		IdleTime: time.Second, StallTime: 3 * time.Second, LoginTime: 6 * time.Second, LogoutTime: time.Second,
		ConfirmTime: pickOne(w.rnd, simTick, 2*simTick, simTicks*simTick),
	}
	o.LendMin, o.LendBytes = pickOne(w.rnd, 512, 4096), pickOne(w.rnd, zeroCopySize-1, 2*zeroCopySize, 128<<20)
	o.FirstBurst = pickOne(w.rnd, 512, 1024, o.MaxBurst)
	for _, l := range w.lanes {
		o.Lanes = append(o.Lanes, l)
	}
	if w.tracing {
		o.Log = slog.New(slog.NewTextHandler(traceWriter{w}, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return o
}

func pickOne[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// fail keeps the first violation.
func (w *simWorld) fail(name, format string, args ...any) {
	if w.failure == nil {
		w.failure = fmt.Errorf("%s: "+format, append([]any{name}, args...)...)
		w.log("FAILED %v", w.failure)
	}
}

func (w *simWorld) log(format string, args ...any) {
	if w.tracing {
		w.trace = append(w.trace, fmt.Sprintf(format, args...))
	}
}

// traceWriter puts the server's log into the trace.
type traceWriter struct{ world *simWorld }

func (t traceWriter) Write(p []byte) (int, error) {
	_, line, _ := strings.Cut(string(p), "level=")
	t.world.log("  server: %s", strings.TrimSpace(line))
	return len(p), nil
}

func (w *simWorld) tail() string {
	return strings.Join(w.trace[max(0, len(w.trace)-simTail):], "\n")
}

func (c *simConn) String() string {
	return fmt.Sprintf("port %d socket %d", c.port.index, c.sock.number)
}

func (w *simWorld) uses(p []byte) bool {
	for _, l := range w.lanes {
		for _, f := range l.calls {
			if overlap(f.p, p) {
				return true
			}
		}
	}
	return slices.ContainsFunc(w.sockets, func(s *simSocket) bool { return s.uses(p) })
}

// closedByTarget checks that the target had a reason to close the connection.
func (w *simWorld) closedByTarget(s *simSocket) {
	for _, c := range w.conns {
		if refused := c.phase == simLogin && c.mayRefuse != nil; c.sock == s && !c.mayClose && !refused && !w.cold {
			w.fail("ConnectionKept", "%v was closed", c)
		}
	}
}

// dial opens a connection for a port and sends its login.
func (w *simWorld) dial(p *simPort) {
	n := len(w.sockets)
	s := &simSocket{world: w, number: n, rnd: rand.New(rand.NewPCG(w.rnd.Uint64(), 1)), room: pickOne(w.rnd, 600, 16<<10, 1<<20), lends: w.rnd.IntN(4) > 0}
	w.sockets = append(w.sockets, s)
	c := &simConn{
		world: w, port: p, sock: s, recvMax: pdu.DefaultMaxData, nops: map[uint32][]byte{}, texts: map[uint32]bool{},
		rejects: map[pdu.Header][]simReject{}, cmdSN: pickOne[uint32](w.rnd, 1, 0xfffffff0, 0x7ffffff8), statSN: pickOne[uint32](w.rnd, 0, 0xfffffff8),
	}
	c.wire = rawInitiator{isid: p.isid, name: p.name, cmdSN: c.cmdSN}
	c.exp, c.last = c.cmdSN, c.cmdSN-1
	if old := p.conn; old != nil {
		old.mayClose = true
		if old.tsih != 0 && w.rnd.IntN(3) == 0 {
			c.wire.tsih, c.mayRefuse = old.tsih, []pdu.LoginStatus{pdu.LoginNoSession, pdu.LoginSuccess}
		}
	}
	p.conn = c
	w.conns = append(w.conns, c)
	addr := &net.TCPAddr{IP: net.IPv4(10, 0, 0, byte(p.index/2)), Port: 1024 + n}
	w.server.admit(w.portal, simDescriptor+n, addr, &net.TCPAddr{IP: net.IPv4(10, 0, 1, 1), Port: 3260})
	c.startLogin()
}

// checkReinstatement checks that a port's older sessions and their commands have ended.
func (w *simWorld) checkReinstatement(c *simConn) {
	for _, old := range w.conns {
		if old.port != c.port || old.sock.number >= c.sock.number {
			continue
		}
		if !old.sock.closing {
			c.fail("Reinstated", "%v is open", old)
		}
		w.endCommands(old)
		old.markEnded()
	}
}

// endCommands ends the commands of a session that is gone.
func (w *simWorld) endCommands(c *simConn) {
	for _, cmd := range slices.Clone(c.open) {
		cmd.settle(false)
	}
}

// mayDial reports whether a login of the port gets through, and can only meet sessions that are
// older than itself.
func (p *simPort) mayDial() bool {
	c := p.conn
	return c == nil || !c.sock.lost() && (c.phase == simFull || c.tsih != 0 || c.sock.gone)
}

// runRandomSteps runs actions and events in random order.
func (w *simWorld) runRandomSteps() {
	w.ticks = 0
	for range simSteps {
		if w.failure != nil {
			return
		}
		switch k := w.rnd.IntN(100); {
		case k < 35:
			w.lanes[w.rnd.IntN(len(w.lanes))].run(1 + w.rnd.IntN(6))
		case k < 82:
			w.act(w.ports[w.rnd.IntN(len(w.ports))])
		case k < 94:
			w.receive(w.conns)
		default:
			w.changeEnvironment()
		}
	}
}

func (w *simWorld) act(p *simPort) {
	c := p.conn
	switch {
	case c == nil || c.phase == simOver || w.rnd.IntN(150) == 0:
		if p.mayDial() && !w.leaving {
			w.dial(p)
		}
	case c.phase == simLogin && w.rnd.IntN(40) == 0, c.phase == simFull && c.sock.lost() && w.rnd.IntN(10) == 0:
		c.abandon()
	case c.phase == simFull && !c.mute && !c.mustClose:
		simActions[w.rnd.IntN(len(simActions))](c)
	}
}

func (w *simWorld) receive(conns []*simConn) {
	for _, c := range conns {
		if !c.mute {
			c.read(pickOne(w.rnd, 1, 48, 700, 1<<20))
		}
	}
}

// changeEnvironment causes a random event that neither initiator nor target controls.
func (w *simWorld) changeEnvironment() {
	switch w.rnd.IntN(8) {
	case 0:
		if w.ticks++; w.ticks <= simTicks {
			w.tick()
		}
	case 1, 2:
		w.slow = w.rnd.IntN(3) > 0
	case 3:
		w.faulty = w.rnd.IntN(4) == 0
		w.wasFaulty = w.wasFaulty || w.faulty
	case 4, 5:
		w.pool.limit = pickOne(w.rnd, 0, 512, 4<<10, 40<<10, noPoolLimit, noPoolLimit)
		w.tight = w.tight || w.pool.limit != noPoolLimit
	case 6:
		w.remap(w.rnd.IntN(simLUNs))
	case 7:
		w.slow = false
	}
}

func (w *simWorld) tick() {
	time.Sleep(simTick)
	w.log("tick")
	if w.gate != nil {
		w.gate.allow(float64(w.rnd.IntN(8)))
	}
	for _, l := range w.lanes {
		l.tick(time.Now())
	}
}

// remap takes a LUN away or brings it back.
func (w *simWorld) remap(lun int) {
	w.remapped = true
	w.log("remap LUN %d", lun)
	if err := w.target.Unmap(uint16(lun)); err != nil {
		if err := w.target.Map(uint16(lun), w.units[lun]); err != nil {
			w.fail("Remap", "%v", err)
		}
	}
}

// quiesce delivers everything in flight, after which all requests must have ended.
func (w *simWorld) quiesce() {
	w.slow, w.faulty, w.pool.limit = false, false, noPoolLimit
	for quiet := 0; quiet < 3 && w.failure == nil; {
		if w.ticks++; w.ticks > 60 {
			break
		}
		if w.gate != nil {
			w.gate.allowed = w.gate.charged + 20
		}
		w.runUntilIdle()
		w.checkWindows()
		if quiet++; w.busy() || w.holds() {
			quiet = 0
		}
		w.tick()
	}
	if w.runUntilIdle(); w.failure == nil {
		w.checkQuiet()
	}
}

// runUntilIdle runs until nothing makes progress.
func (w *simWorld) runUntilIdle() {
	for idle := 0; idle < 12 && w.failure == nil; idle++ {
		for _, l := range w.lanes {
			if l.run(8) {
				idle = 0
			}
		}
		for _, c := range w.conns {
			if c.mute {
				c.noticeGone()
				continue
			}
			if len(c.sock.toInitiator) > 0 {
				idle = 0
			}
			c.read(1 << 20)
			if c.phase == simFull && !c.mustClose {
				c.work()
			}
		}
		w.conns = slices.DeleteFunc(w.conns, func(c *simConn) bool { return c.phase == simOver && c.sock.gone })
	}
}

// busy reports whether an initiator still waits for something.
func (w *simWorld) busy() bool {
	for _, r := range w.server.reactors {
		// Such a write ends after pingReplyLimit, even if its initiator expects no response.
		if slices.ContainsFunc(r.conns, func(c *conn) bool { return c.lastSeen.waiting > 0 }) {
			return true
		}
	}
	return slices.ContainsFunc(w.conns, func(c *simConn) bool {
		waits := slices.ContainsFunc(c.open, func(cmd *simCommand) bool { return !cmd.mayEndSilently })
		return c.mustClose || c.mute || c.sock.lost() || c.phase != simFull || waits || len(c.held)+len(c.lost)+len(c.nops)+len(c.texts) > 0 || c.logout
	}) || slices.ContainsFunc(w.tasks, func(t *simManagement) bool { return t.conn.phase != simOver })
}
