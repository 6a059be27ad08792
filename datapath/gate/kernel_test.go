package gate

import (
	"bytes"
	"errors"
	"net/rpc"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/device/nbddev"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

// untouched is an offset in a chunk that Load never writes, so its bit is clear.
const untouched = arraySize/2 + 9*mib

// mirror is a running array on the kernel's md and nbd, with the product's limits.
type mirror struct {
	*rig
	host  *rpc.Client
	disks map[string]*faultdisk.Disk
	legs  map[string]nbddev.Leg
}

func newMirror(t *testing.T) *mirror {
	must(t, exec.Command("modprobe", "-a", "raid1", "nbd").Run())
	m := &mirror{
		rig: newRig(t, machine.DefaultLimits()), host: startHost(t),
		disks: map[string]*faultdisk.Disk{}, legs: map[string]nbddev.Leg{},
	}
	m.newCopy("a", 0)
	m.newCopy("b", 1)
	m.do("Assemble", []md.Leg{m.attach("a"), m.attach("b")})
	m.expectWideRequests()
	return m
}

// expectWideRequests checks that md has not inherited the legs' limit.
func (m *mirror) expectWideRequests() {
	m.t.Helper()
	limit, err := os.ReadFile("/sys/block/" + string(md.ArrayOf(volumeID)) + "/queue/max_sectors_kb")
	if err != nil || string(limit) != "4096\n" {
		m.t.Errorf("md splits requests at %q KiB: %v", limit, err)
	}
}

func (m *mirror) newCopy(name string, slot int) {
	m.disks[name] = faultdisk.New(m.t)
	m.serve(name, m.disks[name].Path)
	m.t.Cleanup(func() {
		if m.t.Failed() && len(m.legs) > 0 {
			gates := m.Status()
			log, _ := exec.Command("sh", "-c", "dmesg | tail -20").Output()
			m.t.Logf("%+v\n%v\n%s", gates, m.Err(), log)
		}
		m.abandon()
		m.disks[name].Heal(m.t)
	})
	m.format(name, slot)
}

// abandon ends the term as the guard does.
func (m *mirror) abandon() {
	m.Close()
	for _, leg := range m.legs {
		must(m.t, leg.Disconnect())
	}
	clear(m.legs)
	m.do("Stop", true)
}

func (m *mirror) attach(name string) md.Leg {
	leg, socket, err := nbddev.Create(nbddev.Options{
		VolumeID: volumeID, Copy: name, Size: md.LegSize(diskSize), SectorSize: 512,
		MaxRequest: MaxRequest, MaxDiscard: MaxDiscard,
	})
	must(m.t, err)
	m.legs[name] = leg
	must(m.t, m.Attach(m.t.Context(), name, Leg{leg.Path(), asConn(m.t, socket), diskSize, m.isCurrent(name)}))
	return md.Leg{Path: leg.Path(), Remote: name != "a"}
}

func (m *mirror) reopen(name string) md.Leg {
	_, err := m.Open(m.t.Context(), name)
	must(m.t, err)
	return m.attach(name)
}

func (m *mirror) start(method string, argument any) *rpc.Call {
	return m.host.Go("Host."+method, argument, nil, nil)
}

func (m *mirror) await(call *rpc.Call) {
	m.t.Helper()
	select {
	case <-call.Done:
		must(m.t, call.Error)
	case <-time.After(eventually.Limit):
		m.t.Fatalf("%s is stuck", call.ServiceMethod)
	}
}

func (m *mirror) do(method string, argument any) {
	m.t.Helper()
	m.await(m.start(method, argument))
}

// read checks a block that has been written.
func (m *mirror) read(offset int64) error {
	m.t.Helper()
	var data []byte
	err := m.host.Call("Host.Read", offset, &data)
	if err == nil && !bytes.Equal(data, contentAt(offset)) {
		m.t.Errorf("the read at %d returned other data", offset)
	}
	return err
}

// open opens a disk beneath its copy server.
func (m *mirror) open(name string) *os.File {
	f, err := os.OpenFile(m.disks[name].File, os.O_RDWR, 0)
	must(m.t, err)
	m.t.Cleanup(func() { f.Close() })
	return f
}

func (m *mirror) expectBlock(f *os.File, offset int64) {
	m.t.Helper()
	got := make([]byte, block)
	if _, err := f.ReadAt(got, offset); err != nil || !bytes.Equal(got, contentAt(offset)) {
		m.t.Fatalf("%s lacks the block at %d: %v", f.Name(), offset, err)
	}
}

// verify checks that each current disk has every acknowledged write.
func (m *mirror) verify(current ...string) {
	m.t.Helper()
	var acked []int64
	must(m.t, m.host.Call("Host.Ledger", true, &acked))
	for name := range m.disks {
		if m.isCurrent(name) != slices.Contains(current, name) {
			m.t.Fatalf("%s is current: %v", name, m.isCurrent(name))
		}
		if !m.isCurrent(name) {
			continue
		}
		f := m.open(name)
		for _, offset := range acked {
			m.expectBlock(f, offset)
		}
	}
}

func (m *mirror) remove(name string) {
	m.t.Helper()
	m.do("Remove", m.legs[name].Path())
	must(m.t, m.Remove(name))
	must(m.t, m.legs[name].Disconnect())
	delete(m.legs, name)
}

func (m *mirror) awaitSync() {
	m.t.Helper()
	eventually.True(m.t, "the end of the resync", func() bool {
		s, err := array.Status()
		return err == nil && s.Action == md.Idle &&
			!slices.ContainsFunc(s.Members, func(m md.Member) bool { return m.State != md.InSync })
	})
}

// add recovers a copy under load, and makes it current.
func (m *mirror) add(name, how string, leg md.Leg) {
	m.t.Helper()
	load := m.start("Load", 64)
	m.do(how, leg)
	m.awaitSync()
	m.expectWideRequests()
	must(m.t, m.Cover(name))
	m.do("Settle", true)
	m.locked(func() { m.current = append(m.current, name) })
	m.await(load)
}

// holdUntilRecorded checks that nothing is acknowledged without a copy while its drop cannot be recorded.
func (m *mirror) holdUntilRecorded(lost, kept string, cause machine.Cause, fault func()) {
	m.t.Helper()
	m.do("Load", 32)
	m.locked(func() { m.down = true })
	fault()
	load := m.start("Load", 32)
	m.awaitState(lost, machine.Dropping, cause)
	m.awaitAttempts(2)
	m.verify("a", "b")
	if len(load.Done) > 0 {
		m.t.Fatalf("the writes have ended before the drop: %v", load.Error)
	}
	m.locked(func() { m.down = false })
	m.await(load)
	m.awaitState(lost, machine.Failed, cause)
	m.verify(kept)
}

func TestKernelNormalOperationNeverTouchesTheRecord(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.do("SweepEvery", "0.02") // so that bits are set and cleared all the time
	for round := range 24 {
		m.do("Load", 1+round*round%29)
		time.Sleep(time.Duration(round%8) * 10 * time.Millisecond)
	}
	load := m.start("Load", 64)
	m.do("Flood", md.Range{Offset: arraySize / 2, Length: 18 * mib})
	m.do("Discard", md.Range{Offset: arraySize - 4*mib, Length: 4 * mib})
	m.await(load)
	m.verify("a", "b")

	m.do("SweepEvery", "5") // md would store a shorter time as 0, and refuse that at the next assembly
	m.do("Load", 32)
	m.do("Stop", true) // leaves bits set, which the next term's md does not write again
	m.abandon()
	m.startTerm(machine.DefaultLimits())
	m.do("Assemble", []md.Leg{m.reopen("a"), m.reopen("b")})
	m.do("Load", 32)
	m.verify("a", "b")
	m.recordIsUntouched()
}

func TestKernelDiskErrorWaitsForTheRecord(t *testing.T) {
	loopdev.NeedsDirect(t)
	for lost, kept := range map[string]string{"a": "b", "b": "a"} {
		t.Run(lost, func(t *testing.T) {
			m := newMirror(t)
			m.holdUntilRecorded(lost, kept, machine.RequestFailed, func() {
				m.disks[lost].Set(t, faultdisk.Faults{Fail: faultdisk.Write, FailAt: 10})
			})
			if m.status(lost).Detail == "" {
				t.Error("the status does not name the error")
			}
		})
	}
}

func TestKernelLegFailedByMDWaitsForTheRecord(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.holdUntilRecorded("b", "a", machine.FailedByMD, func() { m.do("Fail", m.legs["b"].Path()) })
}

func TestKernelHungDiskIsDropped(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.holdUntilRecorded("a", "b", machine.TimedOut, func() {
		m.disks["a"].Set(t, faultdisk.Faults{HoldWrites: dataPrefix})
	})
	m.remove("a") // while its disk still has the requests
	m.disks["a"].Heal(t)
	m.add("a", "AddByBitmap", m.reopen("a"))
	m.verify("a", "b")
}

func TestKernelIdleArrayNoticesAHungDisk(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.disks["b"].Set(t, faultdisk.Faults{Hold: "bitm"})
	m.awaitState("b", machine.Failed, machine.TimedOut)
	eventually.True(t, "md fails the leg without having seen an error", func() bool {
		s, err := array.Status()
		return err == nil && slices.ContainsFunc(s.Members, func(m md.Member) bool { return m.State == md.Failed })
	})
	m.do("Load", 32)
	m.verify("a")
}

func TestKernelStoppedProcessDropsNoCopy(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.disks["b"].Set(t, faultdisk.Faults{HoldWrites: dataPrefix})
	load := m.start("Load", 32)
	eventually.True(t, "a write in flight", func() bool { return m.disks["b"].Outcome(t).Matched > 0 })
	m.do("Pause", time.Duration(machine.DefaultLimits().Timeout+5)*machine.TickInterval)
	time.Sleep(2 * machine.TickInterval)
	m.disks["b"].Heal(t)
	m.await(load)
	m.verify("a", "b")
	m.recordIsUntouched()
}

func TestKernelUnreadableSectors(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	bad := map[string]int64{"a": untouched, "b": untouched + mib}
	for name := range bad { // beneath md, so that the bits stay clear
		for other, offset := range bad {
			content := contentAt(offset)
			if other == name {
				clear(content)
			}
			_, err := m.open(name).WriteAt(content, offset)
			must(t, err)
		}
		m.disks[name].Set(t, faultdisk.Faults{Unreadable: bad[name], Medium: true})
	}
	must(t, m.read(untouched))
	around := md.Range{Offset: untouched - mib, Length: 4 * mib}
	m.do("Check", around)
	first := m.status("b").MediumErrors // several, if the disk has merged reads
	m.do("Check", around)               // would meet a sector that had not been repaired
	a, b := m.status("a"), m.status("b")
	if a.MediumErrors == 0 || len(a.Unreadable) > 0 || first == 0 || b.MediumErrors != first {
		t.Errorf("%+v\n%+v, and %d errors at first", a, b, first)
	}
	for name, offset := range bad {
		m.expectBlock(m.open(name), offset)
	}
	m.locked(func() {
		if len(m.causes) > 0 || m.marks != 1 {
			t.Errorf("drops for %q, and %d marks", m.causes, m.marks)
		}
	})

	must(t, m.Drop(t.Context(), "b"))
	m.remove("b")
	m.disks["a"].Set(t, faultdisk.Faults{Unreadable: untouched}) // as EIO
	if m.read(untouched) == nil {
		t.Error("an unreadable sector of the last copy was read")
	}
	m.awaitState("a", machine.Working, "")
	m.do("Load", 32)
	m.verify("a")
	want := []machine.Extent{{Offset: untouched, Length: block}}
	if s := m.status("a"); s.State != machine.Working || !slices.Equal(s.Unreadable, want) {
		t.Errorf("%+v", s)
	}
}

func TestKernelRecoveryByBitmapAndReplacement(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.holdUntilRecorded("b", "a", machine.SessionBroken, func() { m.breakLink("b") })
	if m.Cover("b") == nil {
		t.Error("a failed gate was covered")
	}
	m.remove("b")
	m.locked(func() { m.causes = nil })
	m.do("Load", 32)
	m.disks["b"].Set(t, faultdisk.Faults{Unreadable: untouched, Unwritable: true}) // fails a full recovery
	m.add("b", "AddByBitmap", m.reopen("b"))
	m.disks["b"].Set(t, faultdisk.Faults{})
	m.do("Load", 32)
	m.verify("a", "b")

	m.newCopy("c", md.Spare)
	m.do("SetSlots", 3)
	m.add("c", "AddInFull", m.attach("c"))
	m.do("Load", 32)
	m.do("Write", untouched)
	m.verify("a", "b", "c")
	m.recordIsUntouched()
}

func TestKernelLastCopyIsRetried(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	must(t, m.Drop(t.Context(), "a"))
	m.remove("a")
	if err := m.Drop(t.Context(), "b"); !errors.Is(err, machine.ErrLastCopy) {
		t.Fatal(err)
	}
	m.disks["b"].Set(t, faultdisk.Faults{Fail: faultdisk.Write, FailAt: 10})
	m.do("Load", 32)
	m.disks["b"].Set(t, faultdisk.Faults{HoldWrites: dataPrefix})
	load := m.start("Load", 32)
	eventually.True(t, "a write in flight", func() bool { return m.disks["b"].Outcome(t).Matched > 0 })
	m.breakLink("b")
	m.disks["b"].Heal(t)
	m.await(load)
	m.awaitState("b", machine.Working, "")
	m.verify("b")
}

func TestKernelRefusedDropAnswersNothing(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.do("Load", 32)
	m.locked(func() { m.termOver = true })
	m.disks["b"].Set(t, faultdisk.Faults{Fail: faultdisk.Write, FailAt: 10})
	load := m.start("Load", 32)
	eventually.True(t, "the end of the term", func() bool { return m.Err() != nil })
	time.Sleep(3 * machine.TickInterval)
	m.verify("a", "b")
	if len(load.Done) > 0 {
		t.Errorf("the writes have ended: %v", load.Error)
	}
}

// md keeps the bits of a new part only in memory, unless they are set for it.
func TestKernelGrowthDoesNotStall(t *testing.T) {
	loopdev.NeedsDirect(t)
	m := newMirror(t)
	m.do("Grow", arraySize+16*mib)
	m.do("Write", arraySize+13*mib)
	m.awaitSync()
	m.verify("a", "b")
	m.recordIsUntouched()
}
