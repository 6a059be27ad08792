package gate

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/datapath/wire/nbd"
	"lunar/internal/eventually"
)

// client speaks to the gate of a single current copy as the kernel does.
type client struct {
	*rig
	socket net.Conn
	wire   *nbd.Transmission
	bitmap machine.Copy
}

func newClient(t *testing.T, name string) *client {
	path := filepath.Join(t.TempDir(), "disk")
	must(t, os.WriteFile(path, nil, 0o600))
	must(t, os.Truncate(path, diskSize))
	return newClientOf(t, name, path)
}

func newClientOf(t *testing.T, name, path string) *client {
	limits := machine.DefaultLimits()
	limits.Retry = 1
	limits.Patience = 2
	limits.BitWait = int(eventually.Limit / machine.TickInterval)
	c := &client{rig: newRig(t, limits)}
	c.serve(name, path)
	c.format(name, 0)
	d, err := c.Disk(t.Context(), name)
	must(t, err)
	c.bitmap, err = describe(d, diskSize, true)
	must(t, err)
	kernel, socket := socketPair(t)
	t.Cleanup(func() { kernel.Close() })
	must(t, c.Attach(t.Context(), name, Leg{"/dev/null", socket, diskSize, true}))
	c.socket = kernel
	c.wire = nbd.NewTransmission(kernel, machine.Depth)
	return c
}

func (c *client) add(command link.Command, cookie uint64, offset int64, length int, data []byte) {
	h := nbd.Header{Command: uint16(command), Cookie: cookie, Offset: uint64(offset), Length: uint32(length)}
	c.wire.AddRequest(h, data)
}

func (c *client) reply() uint64 {
	cookie, errno, err := c.wire.ReadReply()
	if err != nil || errno != 0 {
		c.t.Fatalf("reply %d: %v, %v", cookie, errno, err)
	}
	return cookie
}

func (c *client) addAllBits(cookie uint64) {
	page := bytes.Repeat([]byte{0xff}, block)
	clear(page[:c.bitmap.BitsOffset-c.bitmap.DataSize])
	c.add(link.Write, cookie, c.bitmap.DataSize, block, page)
}

func TestHeldWritesLeaveRoomForTheirBit(t *testing.T) {
	c := newClient(t, "b")
	data := bytes.Repeat([]byte{7}, MaxRequest)
	for i := range machine.Depth - 1 {
		c.add(link.Write, uint64(i), int64(i)*MaxRequest, len(data), data)
	}
	c.addAllBits(1000)
	must(t, c.wire.Send())
	if first := c.reply(); first != 1000 {
		t.Fatalf("write %d has overtaken its bit", first)
	}
	for range machine.Depth - 1 {
		c.reply()
	}
	c.add(link.Read, 1, 5*MaxRequest, len(data), nil)
	must(t, c.wire.Send())
	c.reply()
	got := make([]byte, len(data))
	must(t, c.wire.ReadPayload(got))
	if !bytes.Equal(got, data) {
		t.Error("the read returned other data")
	}
	c.recordIsUntouched()
}

func TestWritesThatTakeEveryTagGetTheMark(t *testing.T) {
	c := newClient(t, "a")
	for i := range machine.Depth {
		c.add(link.Write, uint64(i), int64(i)*block, block, make([]byte, block))
	}
	must(t, c.wire.Send())
	eventually.True(t, "the mark", func() (marked bool) {
		c.locked(func() { marked = c.marks > 0 })
		return marked
	})
	for range machine.Depth {
		c.reply()
	}
}

func TestKernelDroppedDiskKeepsItsBuffer(t *testing.T) {
	loopdev.NeedsDirect(t)
	disk := faultdisk.New(t)
	c := newClientOf(t, "a", disk.Path)
	c.addAllBits(0)
	must(t, c.wire.Send())
	c.reply()
	disk.Set(t, faultdisk.Faults{HoldWrites: dataPrefix})
	t.Cleanup(func() { disk.Heal(t) })
	c.add(link.Write, 1, 0, block, contentAt(0))
	must(t, c.wire.Send())
	eventually.True(t, "a write in flight", func() bool { return disk.Outcome(t).Matched > 0 })
	var lent []byte // the disk has copied it already, but a real one might not have
	c.Array.mu.Lock()
	for _, s := range c.gates[0].leg.slots {
		if s.lent && s.request.Command == link.Write {
			lent = s.request.Data
		}
	}
	c.Array.mu.Unlock()
	c.locked(func() { c.current = []string{"b"} })
	must(t, c.Drop(t.Context(), "a"))
	for cookie := range uint64(8) {
		if _, errno, err := c.wire.ReadReply(); err != nil || errno == 0 {
			t.Fatal(errno, err)
		}
		c.add(link.Write, cookie, block, block, contentAt(block))
		must(t, c.wire.Send())
	}
	if !bytes.Equal(lent, contentAt(0)) {
		t.Error("a later payload has landed in the buffer of a write that the disk still has")
	}
}

func TestUnreadableStateOfMDDropsNoCopyAtOnce(t *testing.T) {
	c := newClient(t, "a")
	a := c.Array
	a.mu.Lock()
	defer a.mu.Unlock()
	for path, want := range map[string]int{"/dev/null/x": checkTries + 1, filepath.Join(t.TempDir(), "x"): 1} {
		a.gates[0].leg.path = path
		tries := 1
		for a.check(1); a.unchecked != 0 && tries <= want; a.check(1) {
			tries++
		}
		if tries != want {
			t.Errorf("%s was tried %d times, not %d", path, tries, want)
		}
	}
}

func TestRequestsAllocateNothing(t *testing.T) {
	for _, name := range []string{"a", "b"} {
		c := newClient(t, name)
		c.addAllBits(0)
		must(t, c.wire.Send())
		c.reply()
		data := make([]byte, block)
		allocations := testing.AllocsPerRun(50, func() {
			c.add(link.Write, 1, 0, block, data)
			c.add(link.Read, 2, block, block, nil)
			must(t, c.wire.Send())
			for range 2 {
				if c.reply() == 2 {
					must(t, c.wire.ReadPayload(data))
				}
			}
		})
		if allocations > 0 {
			t.Errorf("%v allocations for a write and a read on %s", allocations, name)
		}
	}
}

func TestUnreachableLastCopyEndsTheTerm(t *testing.T) {
	c := newClient(t, "b")
	c.locked(func() { c.cutOff = true })
	c.breakLink("b")
	<-c.Done()
	if !strings.Contains(c.Err().Error(), "copy b cannot be dropped: the connection broke") {
		t.Error(c.Err())
	}
}

func TestImpossibleRequestEndsTheTerm(t *testing.T) {
	for name, send := range map[string]func(*client){
		"too long":        func(c *client) { c.add(link.Read, 1, 0, MaxRequest+block, nil) },
		"beyond the end":  func(c *client) { c.add(link.Read, 1, md.LegSize(diskSize), block, nil) },
		"negative offset": func(c *client) { c.add(link.Discard, 1, -block, block, nil) },
		"disconnect":      func(c *client) { c.add(2, 1, 0, 0, nil) },
		"closed socket":   func(c *client) { c.socket.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			c := newClient(t, "a")
			send(c)
			c.wire.Send()
			<-c.Done()
			if !strings.Contains(c.Err().Error(), string(machine.LegLost)) {
				t.Error(c.Err())
			}
		})
	}
}

func TestCoordinatorsMistakesAreRefused(t *testing.T) {
	c, ctx := newClient(t, "a"), t.Context()
	d, err := c.Disk(ctx, "a")
	must(t, err)
	_, err = md.ReadSuperblock(d, diskSize)
	must(t, err)
	_, openErr := c.Open(ctx, "a")
	for what, err := range map[string]error{
		"a second session":              openErr,
		"a write beneath the leg":       md.Erase(d, diskSize),
		"the removal of a current copy": c.Remove("a"),
		"the cover of no member":        c.Cover("a"),
		"the drop of an unknown copy":   c.Drop(ctx, "x"),
	} {
		if err == nil {
			t.Error(what, "was accepted")
		}
	}
	if err := c.Drop(ctx, "a"); !errors.Is(err, machine.ErrLastCopy) {
		t.Error(err)
	}
	c.locked(func() { c.down = true })
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if err := c.Drop(ended, "a"); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	c.Close()
	if _, err := c.Open(ctx, "a"); !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}

type memory []byte

func (m memory) ReadAt(p []byte, offset int64) (int, error)  { return copy(p, m[offset:]), nil }
func (m memory) WriteAt(p []byte, offset int64) (int, error) { return copy(m[offset:], p), nil }

func FuzzDescribe(f *testing.F) {
	const size, chunkSizeField = 2 * mib, 52
	formatted := make(memory, size)
	must(f, md.Format(formatted, md.Copy{VolumeID: volumeID, DiskSize: size, Size: mib}))
	valid, err := describe(formatted, size, true)
	must(f, err)
	f.Add(uint32(chunkSizeField), []byte{0, 0, 0, 0})
	f.Add(uint32(chunkSizeField), []byte{0, 0, 0, 0x80})
	f.Add(uint32(valid.BitsOffset-valid.DataSize), []byte{1})
	f.Fuzz(func(t *testing.T, at uint32, patch []byte) {
		d := slices.Clone(formatted)
		d.WriteAt(patch, valid.DataSize+int64(at)%(size-valid.DataSize))
		c, err := describe(d, size, true)
		if err == nil && (c.ChunkSize < mib || c.BitsOffset+int64(len(c.Bits)) > md.LegSize(size)) {
			t.Errorf("chunks of %d, and %d bytes of bits at %d", c.ChunkSize, len(c.Bits), c.BitsOffset)
		}
	})
}
