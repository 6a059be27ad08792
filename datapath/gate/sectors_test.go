package gate

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

// crash ends the term so that nothing more reaches a disk, and returns the legs of the next one.
func (m *mirror) crash(names ...string) (legs []md.Leg) {
	m.abandon()
	m.startTerm(machine.DefaultLimits())
	for _, name := range names {
		legs = append(legs, m.reopen(name))
	}
	return legs
}

func (m *mirror) rot(name string, offset int64) {
	m.disks[name].Set(m.t, faultdisk.Faults{Unreadable: offset, Medium: true})
}

func (m *mirror) storedLog(name string) []md.Range {
	m.t.Helper()
	sb, err := md.ReadSuperblock(m.open(name), diskSize)
	must(m.t, err)
	return sb.BadBlocks
}

func (m *mirror) awaitLogs(want ...md.Range) {
	m.t.Helper()
	eventually.True(m.t, "the stored logs", func() bool {
		return slices.Equal(m.storedLog("a"), want) && slices.Equal(m.storedLog("b"), want)
	})
}

func (m *mirror) awaitResync() {
	m.t.Helper()
	var watch md.ResyncWatch
	eventually.True(m.t, "the end of the resync", func() bool {
		must(m.t, watch.Step(array))
		s, err := array.Status()
		return err == nil && !s.ResyncPending
	})
}

func TestKernelRewrittenBadBlockOutlastsACrash(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.do("Write", untouched) // a later first write would make md store its superblocks
	m.rot("a", untouched)
	m.rot("b", untouched)
	if m.read(untouched) == nil {
		t.Fatal("a sector was read that no copy can read")
	}
	m.awaitLogs(md.Range{Offset: untouched, Length: block})
	m.do("Write", untouched)
	for _, name := range []string{"a", "b"} {
		m.do("Assemble", m.crash(name))
		if err := m.read(untouched); err != nil {
			t.Errorf("copy %s hides the acknowledged write: %v", name, err)
		}
	}
}

func TestKernelResyncAfterACrashRepairsItsSource(t *testing.T) {
	loopdev.NeedsDirect(t)
	for source, follower := range map[string]string{"a": "b", "b": "a"} { // b is remote, and has the second slot
		t.Run(source, func(t *testing.T) {
			const torn = untouched + block
			m := newMirror(t)
			m.do("Write", untouched)
			m.do("Write", torn)
			legs := m.crash(source, follower)
			_, err := m.open(follower).WriteAt(make([]byte, block), torn) // a write that has reached only the source
			must(t, err)
			m.rot(source, untouched)
			m.do("AssembleFrom", legs)
			must(t, m.read(torn))
			m.awaitResync()
			must(t, m.read(untouched))
			m.verify("a", "b")
			if s := m.status(source); s.MediumErrors == 0 || len(s.Unreadable) > 0 {
				t.Errorf("the source has not been repaired: %+v", s)
			}
			m.recordIsUntouched()
		})
	}
}

func TestKernelResyncWritesNoGarbageToAFollower(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.do("Write", untouched)
	legs := m.crash("a", "b")
	m.rot("a", untouched)
	m.rot("b", untouched)
	_ = m.start("AssembleFrom", legs) // it may wait for the resync
	select {
	case <-m.Done():
	case <-time.After(eventually.Limit):
	}
	if err := m.Err(); err == nil || !strings.Contains(err.Error(), string(machine.SectorLost)) {
		t.Fatalf("the term has not ended for the sector: %v", err)
	}
	m.do("AssembleFrom", m.crash("a", "b"))
	m.awaitResync()
	m.awaitLogs(md.Range{Offset: untouched, Length: block})
	for name := range m.disks {
		if _, err := m.open(name).ReadAt(make([]byte, block), untouched); err == nil { // any write would heal it
			t.Errorf("the sector has been written on copy %s", name)
		}
	}
	m.recordIsUntouched()
}
