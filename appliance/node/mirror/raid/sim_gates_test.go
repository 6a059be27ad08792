package raid

import (
	"context"
	"errors"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// gates carries out the outputs of the real state machine, and is the coordinator's Gates.
type gates struct {
	*term
	machine *machine.Machine
	legs    [machine.MaxLegs]*simLeg
	pumping bool
}

type simLeg struct {
	index    machine.Leg
	path     string
	copy     records.MirrorCopy
	disk     *disk
	session  *session
	requests []*request // by tag
	refusals int        // of its drop
	usable   bool       // its superblock has been read
	orphaned bool       // the disks of all members were destroyed before its gate was opened
}

func (g *gates) legAt(path string) *simLeg {
	return g.legs[slices.IndexFunc(g.legs[:], func(l *simLeg) bool { return l != nil && l.path == path })]
}

func (g *gates) leg(id records.CopyID) *simLeg {
	return g.legs[slices.IndexFunc(g.legs[:], func(l *simLeg) bool { return l != nil && l.copy.ID() == id })]
}

func (g *gates) attached(l *simLeg) bool { return !g.dead && g.legs[l.index] == l }

// submit is md's side of a leg.
func (g *gates) submit(l *simLeg, r *request) *request {
	tag := slices.Index(l.requests, nil)
	if tag < 0 {
		tag = len(l.requests)
		l.requests = append(l.requests, nil)
	}
	l.requests[tag] = r
	req := machine.Request{Op: r.op, Offset: int64(r.place) * sectorSize, Length: sectorSize}
	if r.op == machine.Write && r.place == bitsPlace {
		req.Data = []byte{byte(r.block.value)}
	}
	if r.op == machine.Write && r.place == logPlace {
		g.machine.SetLog(l.index, set(r.block.value).extents())
	} else if r.op == machine.Write && r.place == superPlace && !r.block.super.hasLog {
		g.machine.SetLog(l.index, nil)
	}
	g.machine.Request(l.index, machine.Tag(tag), req)
	g.pump()
	return r
}

func (g *gates) do(l *simLeg, op machine.Op, place int, b block) (block, bool) {
	r := g.submit(l, &request{op: op, place: place, block: b})
	g.await(func() bool { return r.done })
	return r.block, r.result == machine.OK
}

func (g *gates) pump() {
	if g.pumping || g.dead {
		return
	}
	g.pumping = true
	for outputs := g.machine.Outputs(); len(outputs) > 0; outputs = g.machine.Outputs() {
		for _, o := range outputs {
			g.carryOut(o, g.legs[o.Leg])
		}
	}
	g.pumping = false
}

func (g *gates) carryOut(o machine.Output, l *simLeg) {
	switch o.Kind {
	case machine.Forward:
		g.forward(l, o.Tag, l.requests[o.Tag])
	case machine.Probe:
		g.forward(l, o.Tag, &request{op: machine.Read, place: superPlace})
	case machine.StoreLog:
		g.count("log stored by a gate")
		g.forward(l, o.Tag, &request{op: machine.Write, place: logPlace, block: logOf(g.machine.Log(l.index))})
	case machine.Answer:
		r := l.requests[o.Tag]
		l.requests[o.Tag] = nil
		r.done = true
		r.result = o.Result
		if r.then != nil {
			r.then()
		}
	case machine.Check:
		g.check()
	case machine.Drop:
		g.logf("%s drops %s: %s", g.term, l.disk, o.Cause)
		g.count(string(o.Cause))
		g.spawn(&g.process, func() { g.recordDrop(l) })
	case machine.Mark:
		g.count("incomplete bitmap")
		g.spawn(&g.process, func() {
			g.machine.Marked(Outcome(g.record.MarkBitmapIncomplete(context.Background())))
			g.delicateMoment()
			g.pump()
		})
	case machine.Reconnect:
		g.spawn(&g.process, func() { g.reconnect(l) })
	case machine.Disconnect:
		l.session.closed = true
	case machine.EndTerm:
		g.count("end: " + string(o.Cause))
		g.end(string(o.Cause))
	}
}

func (g *gates) recordDrop(l *simLeg) {
	outcome := Outcome(g.record.Drop(context.Background(), l.copy.ID()))
	g.pause()
	if outcome == machine.LastCopy {
		l.refusals++
	}
	// The gate lets md fail the leg first, but waits for that only briefly.
	if outcome == machine.Recorded && g.attached(l) && g.chance(50) {
		if i := slices.IndexFunc(g.array.members, func(r *rdev) bool { return r.leg == l }); i >= 0 {
			_ = g.array.fail(g.array.members[i])
		}
		g.pause()
	}
	if g.attached(l) {
		g.machine.Dropped(l.index, outcome)
		g.pump()
	}
}

func (g *gates) check() {
	var inUse machine.Legs
	if g.array.slots == 0 { // the array does not exist yet
		inUse = ^inUse
	}
	for _, r := range g.array.members {
		if r.state() != md.Failed {
			inUse = inUse.With(r.leg.index)
		}
	}
	g.after(g.latency(), func() {
		g.machine.Checked(inUse)
		g.pump()
	})
}

// forward sends a request over a session. One that is on its way arrives even if the gate has died since.
func (g *gates) forward(l *simLeg, tag machine.Tag, r *request) {
	s, sent := l.session, *r
	g.send(l, s, func() {
		if s.disk.session != s { // rule 6
			g.breakSession(l, s)
			return
		}
		g.execute(s.disk, sent, func(result machine.Result, b block) {
			g.send(l, s, func() {
				if s.closed || !g.attached(l) {
					return
				}
				if r.op == machine.Read {
					r.block = b
				}
				g.machine.Answered(l.index, tag, result)
				g.pump()
			})
		})
	})
}

// send delivers a message when the network allows it, unless the connection breaks first.
func (g *gates) send(l *simLeg, s *session, deliver func()) {
	if linked(g.node, s.disk.node) {
		g.after(g.latency(), deliver)
	} else if g.chance(15) {
		g.after(tickTime, func() { g.breakSession(l, s) })
	} else {
		g.after(tickTime, func() { g.send(l, s, deliver) })
	}
}

func (g *gates) breakSession(l *simLeg, s *session) {
	if !s.closed && g.attached(l) {
		s.closed = true
		g.machine.Broken(l.index)
		g.pump()
	}
}

func (g *gates) connect(c records.MirrorCopy) (*session, error) {
	return g.fence(g.node, c, func(d *disk) error {
		asked := Record{Store: client{world: g.world, node: d.node}, VolumeID: volumeID, Term: g.record.Term}
		if d.id != c.DiskID {
			return errUnreachable
		}
		return asked.Confirm(context.Background(), d.copyID())
	})
}

func (g *gates) reconnect(l *simLeg) {
	s, err := g.connect(l.copy)
	switch {
	case !g.attached(l):
	case err != nil:
		g.machine.Broken(l.index)
	default:
		g.count("reconnection")
		l.session = s
		g.machine.Connected(l.index)
	}
	g.pump()
}

func (g *gates) Open(_ context.Context, c records.MirrorCopy, current bool) (md.Leg, error) {
	s, err := g.connect(c)
	if err != nil {
		return md.Leg{}, err
	}
	if !s.disk.cached[superPlace].super.hasLog { // md.PrepareLog
		s.disk.cached[logPlace] = block{}
		g.persist(s.disk, logPlace)
	}
	l := &simLeg{index: machine.Leg(slices.Index(g.legs[:], nil)), copy: c, disk: s.disk, session: s}
	l.path = s.disk.String()
	l.orphaned = g.array.countMembers(func(r *rdev) bool { return r.inSync && !r.leg.disk.destroyed }) == 0
	g.legs[l.index] = l
	g.machine.Attach(l.index, machine.Copy{
		DataSize: maxSectors * sectorSize, ChunkSize: chunkSectors * sectorSize, BitsOffset: bitsPlace * sectorSize,
		Bits:      []byte{byte(s.disk.cached[bitsPlace].value)},
		LogOffset: logPlace * sectorSize, BadBlocks: s.disk.cached.logged().extents(), Current: current,
	})
	return md.Leg{Path: l.path, Remote: c.Node != g.node.name}, nil
}

var errIO = errors.New("I/O error")

// readMetadata reads the given places through a leg.
func (g *gates) readMetadata(l *simLeg, places ...int) (m image, err error) {
	for _, place := range places {
		var ok bool
		if m[place], ok = g.do(l, machine.Read, place, block{}); !ok {
			return m, errIO
		}
	}
	return m, nil
}

func (g *gates) Superblock(_ context.Context, id records.CopyID) (md.Superblock, error) {
	m, err := g.readMetadata(g.leg(id), superPlace, logPlace)
	if err != nil {
		return md.Superblock{}, err
	}
	g.leg(id).usable = true
	return m.superblock(), nil
}

func (g *gates) Cover(_ context.Context, id records.CopyID) error {
	g.pause()
	if !g.machine.Cover(g.leg(id).index) {
		return errIO
	}
	g.delicateMoment()
	g.pause()
	return nil
}

func (g *gates) state(l *simLeg) machine.State { return g.machine.Status(l.index).State }

func (g *gates) Failed(id records.CopyID) bool { return g.state(g.leg(id)) != machine.Working }

func (g *gates) Drop(_ context.Context, id records.CopyID) error {
	g.pause()
	l := g.leg(id)
	if !g.serving {
		g.checkDropped(g.term, l)
	}
	refusals := l.refusals
	g.machine.Drop(l.index)
	g.pump()
	g.await(func() bool { return l.session.closed && g.state(l) == machine.Failed || l.refusals != refusals })
	if g.state(l) != machine.Failed {
		return machine.ErrLastCopy
	}
	return nil
}

func (g *gates) Close(_ context.Context, id records.CopyID) error {
	g.pause()
	l := g.leg(id)
	if g.machine.Status(l.index).Covered {
		g.failf("%s closes the gate of %s, which may be current", g.term, l.disk)
	}
	l.session.closed = true
	g.machine.Detach(l.index)
	g.legs[l.index] = nil
	g.pump()
	return nil
}

func (g *gates) CloseAll(context.Context) error { return nil } // the term ends next
