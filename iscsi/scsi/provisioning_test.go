package scsi

import (
	"bytes"
	"encoding/binary"
	"slices"
	"syscall"
	"testing"
)

// scatteredUnmap returns an UNMAP of n ranges that do not touch.
func scatteredUnmap(n int) changeCommand {
	lbas := make([]uint64, n)
	for i := range lbas {
		lbas[i] = uint64(i) * 16
	}
	return unmapOf(lbas...)
}

// answerRounds answers all waiting calls at once, as a shared commit does, and returns their number in each round.
func (m *memoryBackend) answerRounds() (rounds []int) {
	for len(m.waiting) > 0 {
		round := m.waiting
		m.waiting = nil
		rounds = append(rounds, len(round))
		for _, answer := range round {
			answer()
		}
	}
	return rounds
}

func TestRangesOfAnUnmapRunTogether(t *testing.T) {
	b := newTestbed(t, 1024, nil)
	b.store.store(fill(1024, 1), 0)
	b.store.blocked = true
	x := scatteredUnmap(40)
	c, ended := b.start(b.nexus, 0, Simple, 1, x.cdb, x.data, 0)
	if rounds := b.store.answerRounds(); !slices.Equal(rounds, []int{16, 16, 8}) || *ended != 1 || c.Status != Good {
		t.Errorf("rounds of %v ranges, ended %d times, %v", rounds, *ended, c.Status)
	}
	want := append(bytes.Repeat(append(fill(8, 0), fill(8, 1)...), 40), fill(1024-40*16, 1)...)
	if !bytes.Equal(b.store.data, want) {
		t.Error("other blocks were unmapped than the list names")
	}
}

func TestUnmapsOfANexusShareTheirBound(t *testing.T) {
	const commands = 8
	b := newTestbed(t, 1024, nil)
	b.store.blocked = true
	x := scatteredUnmap(40)
	for tag := range uint32(commands) {
		b.start(b.nexus, 0, Simple, tag, x.cdb, x.data, 0)
	}
	rounds := b.store.answerRounds()
	if most := slices.Max(rounds); most != maxConcurrentUnmaps+commands-1 || b.store.unmaps != 40*commands {
		t.Errorf("%d ranges in rounds of %v", b.store.unmaps, rounds)
	}
}

func TestLargeRangesOfAnUnmapTakeTurns(t *testing.T) {
	const half = maxUnmapStepBytes / blockSize / 2
	b := newTestbed(t, 6*half, nil)
	b.store.blocked = true
	x := unmapOf(0, 4*half, 2*half)
	for i, count := range []uint32{half, half, 8} {
		binary.BigEndian.PutUint32(x.data[unmapHeader+i*unmapDescriptor+8:], count)
	}
	b.start(b.nexus, 0, Simple, 1, x.cdb, x.data, 0)
	if rounds := b.store.answerRounds(); !slices.Equal(rounds, []int{2, 1}) {
		t.Errorf("rounds of %v ranges", rounds)
	}
}

// rangeFailingBackend fails the unmap at offset 0, and lets the other unmaps wait.
type rangeFailingBackend struct{ *memoryBackend }

func (b rangeFailingBackend) Unmap(lane int, off, n int64, done func(error)) {
	if off == 0 {
		done(syscall.EBUSY)
		return
	}
	b.memoryBackend.Unmap(lane, off, n, done)
}

// A host that gets an error may write the blocks at once, so no range may still be running then.
func TestFailedUnmapAwaitsItsOtherRanges(t *testing.T) {
	b := newTestbed(t, 1024, nil)
	b.unit.backend = rangeFailingBackend{b.store}
	b.store.blocked = true
	x := unmapOf(64, 32, 0, 128)
	c, ended := b.start(b.nexus, 0, Simple, 1, x.cdb, x.data, 0)
	if *ended != 0 {
		t.Fatal("the command has ended before its ranges")
	}
	if rounds := b.store.answerRounds(); !slices.Equal(rounds, []int{2}) || *ended != 1 || c.Status != Busy {
		t.Errorf("rounds of %v ranges, ended %d times, %v", rounds, *ended, c.Status)
	}
}
