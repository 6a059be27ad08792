package copyserver

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"syscall"
	"testing"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/gate/link"
	"lunar/internal/seeds"
)

// The requests exceed the window and the buffers, and the replies exceed what a socket takes at once.
func TestDataArrives(t *testing.T) {
	const large, small = 12, 2 * link.Window
	const size = large*link.MaxTransfer + small*block
	s := open(t, options(loopdev.Scratch(t, size, loopdev.Options{}).Path))
	random := rand.NewChaCha8([32]byte{})
	eachRoute(t, func(t *testing.T, r route) {
		session, in := r.admit(t, s, 1), make(inbox, large+small)
		written, got := link.Aligned(size), link.Aligned(size)
		random.Read(written)
		transfer := func(command link.Command, data []byte) {
			var batch []*link.Request
			for off, n := int64(0), int64(link.MaxTransfer); off < size; off += n {
				if len(batch) == large {
					n = block
				}
				batch = append(batch, &link.Request{
					Command: command, Offset: off, Length: n, Data: data[off:][:n], Receiver: in,
				})
			}
			session.Submit(batch)
			for range batch {
				if err := <-in; err != nil {
					t.Fatal(err)
				}
			}
		}
		transfer(link.Write, written)
		transfer(link.Read, got)
		if !bytes.Equal(got, written) {
			t.Error("the data differs")
		}
	})
}

func TestGeometryAndInvalidRequests(t *testing.T) {
	const size = 4 << 20
	s := open(t, options(loopdev.Scratch(t, size, loopdev.Options{BlockSize: block}).Path))
	eachRoute(t, func(t *testing.T, r route) {
		session := r.admit(t, s, 1)
		if d := session.Disk(); d != (link.Disk{Size: size, LogicalSector: block, PhysicalSector: block}) {
			t.Errorf("%+v", d)
		}
		for _, bad := range []link.Request{
			read(512), read(-block), write(size, "x"), read(1<<63 - block), {Command: 9}, {Command: link.Discard},
			{Command: link.Discard, Length: 1 << 32},
			{Command: link.Write, Length: 2 * block, Data: filled("x")},
			{Command: link.Write, Length: block, Data: link.Aligned(block + 1)[1:]},
			{Command: link.Read, Length: link.MaxTransfer + block, Data: link.Aligned(link.MaxTransfer + block)},
		} {
			expect(t, session, bad, link.ErrInvalid)
		}
		expect(t, session, write(size-block, "x"), nil)
	})
}

// The loop driver has a volatile cache and no FUA.
func TestPowerCutLosesNoWrite(t *testing.T) {
	const blocks = 64
	d := faultyDisk(t)
	session := local.admit(t, open(t, options(d.Path)), 1)
	for _, seed := range seeds.List(t, 6) {
		text := string(rune('a' + seed%26))
		d.Set(t, faultdisk.Faults{Seed: seed, CutAt: blocks/2 + int(seed%8)*blocks/4})
		var results []inbox
		for i := range int64(blocks) {
			results = append(results, start(session, write(i*block, text)))
			if i%4 == 0 {
				results[i] <- <-results[i]
			}
		}
		var acknowledged []int64
		for i, in := range results {
			if <-in == nil {
				acknowledged = append(acknowledged, int64(i))
			}
		}
		d.CutPower(t)
		d.Set(t, faultdisk.Faults{})
		if len(acknowledged) == 0 {
			t.Fatal("no write has succeeded")
		}
		for _, i := range acknowledged {
			expectBlock(t, session, i*block, text)
		}
	}
}

func TestSessionReadsOnlyDurableData(t *testing.T) {
	d := faultyDisk(t)
	s := open(t, options(d.Path))
	for _, seed := range seeds.List(t, 4) {
		text := string(rune('a' + seed%26))
		d.Set(t, faultdisk.Faults{Seed: seed, Fail: faultdisk.Flush, FailAt: 2})
		expect(t, local.admit(t, s, 1), write(0, text), link.ErrDisk)
		session := local.admit(t, s, 2)
		expectBlock(t, session, 0, text)
		d.CutPower(t)
		d.Set(t, faultdisk.Faults{})
		expectBlock(t, session, 0, text)
	}
}

func TestUnreadableSectorIsAMediumError(t *testing.T) {
	d := faultyDisk(t)
	s := open(t, options(d.Path))
	eachRoute(t, func(t *testing.T, r route) {
		session := r.admit(t, s, 1)
		d.Set(t, faultdisk.Faults{Unreadable: 512}) // as EIO
		expect(t, session, read(0), link.ErrMedium)
		d.Set(t, faultdisk.Faults{Unreadable: 512, Medium: true})
		expect(t, session, read(0), link.ErrMedium)
		expect(t, session, read(block), nil)
		expect(t, session, write(0, "new"), nil)
		expectBlock(t, session, 0, "new")
	})
}

func TestErrorsOfAFailingDisk(t *testing.T) {
	d := faultyDisk(t)
	s := open(t, options(d.Path))
	eachRoute(t, func(t *testing.T, r route) {
		session := r.admit(t, s, 1)
		d.Set(t, faultdisk.Faults{Unreadable: block, Unwritable: true})
		expect(t, session, write(block, "x"), link.ErrDisk)
		expect(t, session, write(0, "kept"), nil)
		d.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: 1}) // only once, so the read is repeated
		expectBlock(t, session, 0, "kept")
		d.Set(t, faultdisk.Faults{})
		expect(t, session, link.Request{Command: link.Discard, Length: block}, nil) // this disk cannot discard
	})
}

// dm-integrity and protection information report a wrong checksum as EILSEQ.
func TestErrnosThatBlameASector(t *testing.T) {
	for errno, want := range map[syscall.Errno]error{
		syscall.ENODATA: link.ErrMedium, syscall.EILSEQ: link.ErrMedium,
		syscall.EIO: link.ErrDisk, syscall.ETIMEDOUT: link.ErrDisk, syscall.ENOLINK: link.ErrDisk,
	} {
		if err := classify(new(read(0)), errno); !errors.Is(err, want) {
			t.Error(err)
		}
	}
}

func TestDiscardCoversItsRange(t *testing.T) {
	const size = 3 * discardStep
	s := open(t, options(loopdev.Scratch(t, size, loopdev.Options{}).Path))
	eachRoute(t, func(t *testing.T, r route) {
		session := r.admit(t, s, 1)
		after := map[int64]string{
			0: "x", block: "\x00", discardStep - block: "\x00", discardStep: "\x00", size - 2*block: "\x00",
			size - block: "x",
		}
		for off := range after {
			expect(t, session, write(off, "x"), nil)
		}
		expect(t, session, link.Request{Command: link.Discard, Offset: block, Length: size - 2*block}, nil)
		for off, text := range after {
			expectBlock(t, session, off, text)
		}
	})
}

// A transfer that follows many discards completes before most of them.
func TestDiscardsDoNotDelayTransfers(t *testing.T) {
	const discards = 2 * link.Window
	session := local.admit(t, open(t, options(loopdev.Scratch(t, 2*block, loopdev.Options{}).Path)), 1)
	in := make(inbox, discards)
	var batch []*link.Request
	for range discards {
		batch = append(batch, &link.Request{Command: link.Discard, Length: block, Receiver: in})
	}
	r, before := read(block), &witness{in, make(chan int, 1)}
	r.Receiver = before
	session.Submit(append(batch, &r))
	if n := <-before.count; n >= link.Window/2 {
		t.Errorf("the read has waited for %d discards", n)
	}
	for range discards {
		if err := <-in; err != nil {
			t.Fatal(err)
		}
	}
}

// witness reports how many results an inbox has when its own request completes.
type witness struct {
	of    inbox
	count chan int
}

func (w *witness) Complete([]*link.Request) { w.count <- len(w.of) }

func TestDiskReturnsUnderAnotherName(t *testing.T) {
	file := scratchFile(t)
	var paths [2]string
	for i := range paths {
		if os.Geteuid() != 0 {
			t.Skip("needs root: attaches loop devices")
		}
		loop, err := loopdev.Attach(file, loopdev.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { loop.Detach() })
		paths[i] = loop.Path
	}
	s := open(t, options(paths[0]))
	session := local.admit(t, s, 1)
	expect(t, session, write(0, "kept"), nil)
	if err := loopdev.Cut(paths[0]); err != nil {
		t.Fatal(err)
	}
	expect(t, session, read(0), link.ErrDisk)
	expect(t, session, write(0, "lost"), link.ErrDisk)
	if err := s.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect(t, session, read(0), link.ErrEnded)
	expectBlock(t, local.admit(t, open(t, options(paths[1])), 1), 0, "kept")
	if _, err := Open(options(file + ".gone")); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}
