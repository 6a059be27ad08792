package scsi

import (
	"bytes"
	"errors"
	"slices"
	"syscall"
)

// copyChunk bounds one read or write of a copy that is not offloaded.
const copyChunk = MaxData

// copyPhase identifies the backend call that a copy has in flight.
type copyPhase uint8

const (
	copyNext    copyPhase = iota // nothing in flight
	copyOffload                  // Copier.CopyFrom of the rest of the segment
	copyRead
	copyWrite
	copyUnmap // the source has a hole
	copyFlush // of a destination without a write cache, after the last segment
)

// copyJob is one EXTENDED COPY under way: its segments one after the other, in bounded steps.
type copyJob struct {
	list   *copyList
	units  []*LogicalUnit // by CSCD descriptor; nil: not reachable
	result *copyResult
	buffer []byte

	command *Command
	itl     *itlNexus      // through which the command came; constant
	entered []*LogicalUnit // see xcopy_destination.go
	stopped bool           // by an abort at one of them

	segment  int // index of the current segment
	started  bool
	source   *LogicalUnit
	target   *LogicalUnit
	from, to int64 // byte offsets of the range still to copy
	left     int64
	chunk    int64
	phase    copyPhase

	unflushed []*LogicalUnit // destinations of unmaps and offloads, which have no FUA

	overlaps      bool        // the segment's source and destination share blocks
	sources       []copyRange // of the segments begun so far, at most maxCopySegments
	changesSource bool        // the segment's destination shares blocks with one of sources
	sourceChanged bool        // such a segment may have written, so a retry would copy other data
}

// copyRange is the source or the destination of a segment, in bytes.
type copyRange struct {
	unit       *LogicalUnit
	start, end int64
}

func (r copyRange) overlaps(other copyRange) bool {
	return r.unit == other.unit && max(r.start, other.start) < min(r.end, other.end)
}

// begin prepares the current segment. The result is not GOOD if it cannot be copied.
func (j *copyJob) begin(c *Command) commandResult {
	s := &j.list.segments[j.segment]
	j.source, j.target = j.unit(s.source), j.unit(s.destination)
	if j.source == nil || j.target == nil {
		return senseResult(senseCopyUnreachable)
	}
	if v := j.admit(c, s); v.status != Good {
		return v
	}
	j.left, j.chunk = s.bytes, 0
	var ok, fits bool
	j.from, ok = j.source.byteOffset(s.sourceLBA, s.sourceByte, s.bytes)
	j.to, fits = j.target.byteOffset(s.targetLBA, s.destByte, s.bytes)
	switch {
	case s.bytes%blockSize != 0 || s.sourceByte%blockSize != 0 || s.destByte%blockSize != 0:
		return senseResult(senseCopyInexact)
	case !ok || !fits || s.bytes > maxCopySegmentBytes:
		return senseResult(senseCopyAborted)
	}
	source, destination := copyRange{j.source, j.from, j.from + j.left}, copyRange{j.target, j.to, j.to + j.left}
	j.sources = append(j.sources, source)
	j.overlaps = destination.overlaps(source)
	j.changesSource = slices.ContainsFunc(j.sources, destination.overlaps)
	return commandResult{}
}

// backwards reports whether the segment is copied from its end, because copying forwards would
// overwrite source data before reading it.
func (j *copyJob) backwards() bool { return j.overlaps && j.to > j.from }

// chunkOffset returns the offset of the current chunk in the range still to copy.
func (j *copyJob) chunkOffset() int64 {
	if j.backwards() {
		return j.left - j.chunk
	}
	return 0
}

func (j *copyJob) unit(index int) *LogicalUnit {
	if index >= len(j.units) {
		return nil
	}
	return j.units[index]
}

// admit applies the checks of a READ of the source and a WRITE of the destination by the same
// initiator. It runs before each step, since a reservation can change during a segment.
func (j *copyJob) admit(c *Command, s *copySegment) commandResult {
	initiator := c.Nexus.initiator
	switch {
	case !j.list.targets[s.source].disk || !j.list.targets[s.destination].disk:
		return senseResult(senseCopyDeviceType)
	case !j.source.allowsCopy(c, initiator, classRead) || !j.target.allowsCopy(c, initiator, classWrite):
		return senseResult(senseCopyThirdParty)
	case j.target.opts.ReadOnly || j.target.modes().softwareProtect:
		return senseResult(senseCopyWriteProtect)
	}
	return commandResult{}
}

// allowsCopy reports whether the copy manager may use the unit for the initiator port. The unit
// that received the command is checked against the I_T nexus that sent it.
func (lu *LogicalUnit) allowsCopy(c *Command, initiator string, class reservationClass) bool {
	if _, ready := lu.ready(); !ready || !lu.acceptsIO(c.Nexus) {
		return false
	}
	if lu == c.lu {
		return !lu.reservations.load().conflicts(c.itl.id(), class, false)
	}
	return !lu.reservations.load().conflictsPort(initiator, class)
}

// byteOffset returns the offset of byte within of block lba, and whether n bytes from there lie
// inside the unit.
func (lu *LogicalUnit) byteOffset(lba uint64, within uint16, n int64) (offset int64, ok bool) {
	blocks := lu.blocks()
	if lba > blocks {
		return 0, false
	}
	offset = int64(lba)*blockSize + int64(within)
	return offset, n <= int64(blocks)*blockSize-offset
}

// step issues the next backend call, or returns false when the copy has ended.
func (j *copyJob) step(c *Command) bool {
	for !j.started || j.left == 0 {
		if j.started {
			j.segment++
			j.started, j.result.segments = false, j.segment
		}
		if j.segment == len(j.list.segments) {
			return j.flush(c)
		}
		if c.awaitInitiator() {
			return true
		}
		j.started = true
		if v := j.begin(c); v.status != Good {
			c.fail(v.sense.withInfo(uint64(j.segment)))
			return false
		}
		if j.offload(c) {
			return true
		}
	}
	if c.awaitInitiator() {
		return true
	}
	if v := j.admit(c, &j.list.segments[j.segment]); v.status != Good {
		c.fail(v.sense.withInfo(uint64(j.segment)))
		return false
	}
	return j.move(c)
}

func (j *copyJob) offload(c *Command) bool {
	copier, ok := c.backendOf(j.target).(Copier)
	if !ok || j.left == 0 || j.overlaps {
		return false
	}
	j.phase, j.chunk = copyOffload, j.left
	copier.CopyFrom(c.Lane, j.source.backend, j.from, j.to, j.left, c.ioDone)
	return true
}

// move copies a chunk by reading and writing. A hole in the source is unmapped in a thin
// destination.
func (j *copyJob) move(c *Command) bool {
	if j.phase == copyRead {
		j.phase = copyWrite
		fua := !j.target.modes().writeCache
		c.backendOf(j.target).Write(c.Lane, j.buffer[:j.chunk], j.to+j.chunkOffset(), fua, c.ioDone)
		return true
	}
	var unmap bool
	if j.chunk, unmap = j.nextChunk(); unmap {
		j.phase = copyUnmap
		c.backendOf(j.target).Unmap(c.Lane, j.to+j.chunkOffset(), j.chunk, c.ioDone)
		return true
	}
	j.phase = copyRead
	c.backendOf(j.source).Read(c.Lane, j.buffer[:j.chunk], j.from+j.chunkOffset(), c.ioDone)
	return true
}

// flush flushes the next destination that has no write cache. It returns false if none is left.
func (j *copyJob) flush(c *Command) bool {
	for len(j.unflushed) > 0 {
		lu := j.unflushed[0]
		if j.unflushed = j.unflushed[1:]; !lu.modes().writeCache {
			j.phase = copyFlush
			c.backendOf(lu).Flush(c.Lane, c.ioDone)
			return true
		}
	}
	return false
}

// nextChunk returns the length of the next chunk, and whether to unmap it instead of copying it.
func (j *copyJob) nextChunk() (length int64, unmap bool) {
	limit := min(copyChunk, j.left)
	if j.backwards() { // Mapped only looks forwards, so a hole must cover the whole chunk
		mapped, n := j.source.backend.Mapped(j.from + j.left - limit)
		return limit, !mapped && n >= limit && j.target.opts.Thin
	}
	mapped, n := j.source.backend.Mapped(j.from)
	n = min(n&^(blockSize-1), j.left)
	switch {
	case n > 0 && mapped:
		return min(n, limit), false
	case n > 0 && j.target.opts.Thin:
		return n, true
	}
	return limit, false
}

// done handles the result of the backend call in flight. It returns false if the copy failed.
func (j *copyJob) done(c *Command, err error) bool {
	if j.phase == copyOffload && notOffloaded(err) {
		j.phase = copyNext
		return true
	}
	if err != nil {
		j.failed(c, err)
		return false
	}
	j.charge()
	if j.phase == copyRead || j.phase == copyNext || j.phase == copyFlush {
		return true
	}
	if j.phase != copyWrite && !slices.Contains(j.unflushed, j.target) {
		j.unflushed = append(j.unflushed, j.target)
	}
	j.phase = copyNext
	if !j.backwards() {
		j.from, j.to = j.from+j.chunk, j.to+j.chunk
	}
	j.left -= j.chunk
	j.sourceChanged = j.sourceChanged || j.changesSource
	j.result.bytes += j.chunk
	return true
}

// charge counts the backend call that has completed against its unit's Throttle.
func (j *copyJob) charge() {
	switch j.phase {
	case copyRead:
		j.source.charge(j.chunk)
	case copyWrite:
		j.target.charge(j.chunk)
	case copyUnmap, copyOffload:
		j.target.charge(0)
	}
}

func notOffloaded(err error) bool {
	return errors.Is(err, syscall.EOPNOTSUPP) || errors.Is(err, syscall.EXDEV) || errors.Is(err, syscall.EINVAL)
}

// failed sets the result for a backend error. A full volume is reported as for a WRITE, so that the
// hypervisor pauses the guest. Other sense data becomes COPY ABORTED, THIRD PARTY DEVICE FAILURE
// with the segment's number, as does any error after which a retry could copy wrong data.
func (j *copyJob) failed(c *Command, err error) {
	status, s := backendFailure(err, j.phase != copyRead)
	if j.changesSource && (j.phase == copyWrite || j.phase == copyUnmap || j.phase == copyOffload) {
		j.sourceChanged = true // a change that fails may have been made in part
	}
	repeatable := !inDoubt(err) && !j.sourceChanged
	switch {
	case status != CheckCondition && repeatable:
		c.Status = status
	case s == senseSpaceExhausted && j.phase != copyRead && repeatable:
		c.fail(s)
	default:
		c.fail(senseCopyThirdParty.withInfo(uint64(j.segment)))
	}
}

// run drives the job; err is the result of the call before. Backends that complete at once do
// not deepen the stack.
func (j *copyJob) run(c *Command, err error) {
	for j.done(c, err) {
		c.stepping, c.stepped = true, false
		more := !c.aborted && !j.stopped && j.step(c)
		c.stepping = false
		if !more {
			break
		}
		if !c.stepped {
			return
		}
		err = c.stepErr
	}
	j.end(c)
}

func (j *copyJob) end(c *Command) {
	if j.stopped {
		c.fail(senseCopyThirdParty.withInfo(uint64(j.segment)))
	}
	j.leaveDestinations()
	j.result.end(c)
	c.itl.copies.running--
	c.complete()
}

// resolveCopyUnits finds the units of the CSCD descriptors: of this target first, then by the
// resolver.
func (t *Target) resolveCopyUnits(l *copyList, initiator string) []*LogicalUnit {
	units := make([]*LogicalUnit, len(l.targets))
	for i, e := range l.targets {
		if e.naa != nil {
			units[i] = t.unitByNAA(initiator, e.naa)
		}
	}
	return units
}

func (t *Target) unitByNAA(initiator string, naa []byte) *LogicalUnit {
	for _, m := range t.luns.Load().mappings() {
		if bytes.Equal(m.lu.opts.NAA, naa) {
			return m.lu
		}
	}
	if t.opts.Units == nil {
		return nil
	}
	return t.opts.Units.UnitByNAA(initiator, naa)
}
