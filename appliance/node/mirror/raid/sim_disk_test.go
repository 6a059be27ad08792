package raid

import (
	"context"
	"errors"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

const (
	sectorSize   = 4096
	chunkSectors = 2
	maxSectors   = 8
)

// The places on a disk that follow the sectors of data.
const (
	headerPlace = maxSectors + iota // of the bitmap
	bitsPlace
	superPlace
	logPlace
	places
)

// set is a set of sectors or chunks.
type set uint8

func (s set) has(i int) bool { return s&(1<<i) != 0 }

func (s set) ranges() (ranges []md.Range) {
	for i := range maxSectors {
		if s.has(i) {
			ranges = append(ranges, md.Range{Offset: int64(i) * sectorSize, Length: sectorSize})
		}
	}
	return ranges
}

func (s set) extents() (extents []machine.Extent) {
	for _, r := range s.ranges() {
		extents = append(extents, machine.Extent(r))
	}
	return extents
}

// logOf returns the bad-block log with the given entries.
func logOf(entries []machine.Extent) (log block) {
	for _, e := range entries {
		for at := e.Offset; at < e.Offset+e.Length; at += sectorSize {
			log.value |= 1 << (at / sectorSize)
		}
	}
	return log
}

// block is the content of a place: the number of a host's write or garbage (below 0), the event count at which bits
// were last cleared, a set, or a superblock.
type block struct {
	value int
	super *superblock
}

type superblock struct {
	md.Superblock
	slots    int
	byBitmap bool // MD_FEATURE_RECOVERY_BITMAP
	hasLog   bool // MD_FEATURE_BAD_BLOCKS
}

type image [places]block

func (m *image) logged() set {
	if !m[superPlace].super.hasLog {
		return 0
	}
	return set(m[logPlace].value)
}

func (m *image) superblock() md.Superblock {
	sb := m[superPlace].super.Superblock
	sb.BadBlocks = m.logged().ranges()
	return sb
}

// disk has a volatile cache: reads see cached, and a power cut leaves durable.
type disk struct {
	id              uint64
	node            *node
	cached, durable image
	rotten          set // unreadable until it is written
	failing         bool
	destroyed       bool
	hungUntil       int
	busy            int // requests in flight, whoever sent them

	session   *session // the one that the copy server serves
	admitting *process
}

func (d *disk) String() string { return fmt.Sprintf("%s#%d", d.node.name, d.id) }

func (d *disk) copyID() records.CopyID { return records.CopyID{Node: d.node.name, DiskID: d.id} }

func (w *world) garbage() block { return block{value: -1 - w.rand.IntN(1000)} }

// format does what md.Format does.
func (w *world) format(n *node, c md.Copy) *disk {
	sb := md.Superblock{Array: md.ArrayOf(c.VolumeID), DiskID: c.DiskID, Size: c.Size, Clean: true, Slot: c.Slot}
	d := &disk{id: c.DiskID, node: n}
	for s := range maxSectors {
		d.durable[s] = w.garbage()
		if c.Slot != md.Spare && int64(s)*sectorSize < c.Size {
			d.durable[s] = block{}
		}
	}
	sb.Number = 2 + int(c.DiskID%2) // with fewer numbers, so that they collide
	if c.Slot != md.Spare {
		sb.Events = 1
		sb.InSync = true
		sb.Number = c.Slot
		sb.Roles = []int{0, 1}
	}
	d.durable[headerPlace].value = int(sb.Events)
	d.durable[superPlace].super = &superblock{Superblock: sb, slots: 2}
	d.cached = d.durable
	return d
}

// request is one of md's requests to a leg.
type request struct {
	op     machine.Op
	place  int
	block  block
	done   bool
	result machine.Result
	then   func() // called with the answer
}

// execute is the copy server's I/O. It goes on when the copy server is killed, but not after a power cut.
func (w *world) execute(d *disk, r request, answer func(machine.Result, block)) {
	d.busy++
	boot := d.node.boots
	finish := func(result machine.Result) {
		d.busy--
		answer(result, d.cached[r.place])
	}
	w.after(max(d.hungUntil-w.now, 0)*w.rand.IntN(3)/2+w.latency(), func() {
		broken := d.destroyed || d.failing
		switch {
		case d.node.boots != boot:
		case broken && (r.op == machine.Read || w.chance(50)):
			finish(machine.IOError)
		case r.op == machine.Read && d.rotten.has(r.place):
			finish(machine.MediumError)
		case r.op == machine.Read:
			finish(machine.OK)
		default:
			w.store(d, r, broken, finish)
		}
	})
}

func (w *world) store(d *disk, r request, broken bool, finish func(machine.Result)) {
	boot := d.node.boots
	d.cached[r.place] = r.block
	flush := func() {
		if d.node.boots == boot {
			w.persist(d, r.place)
		}
	}
	w.after(w.latency(), func() {
		flush() // rule 1
		switch {
		case d.node.boots != boot:
		case broken:
			finish(machine.IOError)
		default:
			finish(machine.OK)
		}
	})
}

func (w *world) persist(d *disk, place int) {
	d.durable[place] = d.cached[place]
	d.rotten &^= 1 << place
	w.changed = true
	if b := d.durable[place]; w.trace != nil && b.super != nil {
		w.logf("  %s stores %+v", d, *b.super)
	} else if w.trace != nil {
		w.logf("  %s stores %d at %d", d, b.value, place)
	}
}

func (w *world) losePower(d *disk) {
	for place := range places {
		if d.cached[place] != d.durable[place] && w.chance(30) {
			w.persist(d, place)
		}
	}
	d.cached = d.durable
	d.busy = 0
	d.hungUntil = 0
}

type session struct {
	disk   *disk
	closed bool // at the gate
}

var errUnreachable = errors.New("the copy is unreachable")

// fence ends a disk's session and waits for its I/O, if confirm agrees (rule 6). It returns the next session.
func (w *world) fence(from *node, c records.MirrorCopy, confirm func(*disk) error) (*session, error) {
	w.pause()
	n := w.node(c.Node)
	d, server, deadline := n.disk, n.process, w.now+openTime
	if n.other != nil && n.other.id == c.DiskID {
		d = n.other
	}
	gone := func() bool { return server.dead || w.now > deadline }
	if server.dead || d == nil || d.destroyed || !linked(from, n) {
		return nil, errUnreachable
	}
	w.await(func() bool { return d.admitting == nil || d.admitting.dead || gone() })
	if gone() {
		return nil, errUnreachable
	}
	d.admitting = w.running.owner
	err := confirm(d)
	if err == nil {
		d.session = nil
		w.await(func() bool { return d.busy == 0 || gone() })
	}
	d.admitting = nil
	if err != nil || gone() {
		return nil, errors.Join(err, errUnreachable)
	}
	d.session = &session{disk: d}
	return d.session, nil
}

func (w *world) offline(n *node) Offline {
	inspect := func(_ context.Context, c records.MirrorCopy) (md.Superblock, error) {
		s, err := w.fence(n, c, func(*disk) error { return nil })
		if err != nil || s.disk.failing {
			return md.Superblock{}, errUnreachable
		}
		sb := s.disk.cached.superblock()
		w.pause()
		return sb, nil
	}
	return Offline{Store: client{world: w, node: n}, VolumeID: volumeID, Inspect: inspect}
}
