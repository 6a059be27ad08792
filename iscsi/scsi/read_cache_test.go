package scsi

import (
	"bytes"
	"strings"
	"testing"
)

// readRecorder notes its reads: m for the medium, c for the cache, and d for the cache without retention.
type readRecorder struct {
	*memoryBackend
	reads string
}

func (b *readRecorder) Read(lane int, p []byte, off int64, done func(error)) {
	b.reads += "m"
	b.memoryBackend.Read(lane, p, off, done)
}

func (b *readRecorder) ReadCached(lane int, p []byte, off int64, retain bool, done func(error)) {
	b.reads += map[bool]string{true: "c", false: "d"}[retain]
	b.memoryBackend.Read(lane, p, off, done)
}

func newRecordingTestbed(t *testing.T) (*testbed, *readRecorder) {
	b := &testbed{t: t, store: newMemoryBackend(64), buffers: &countingBuffers{}}
	backend := &readRecorder{memoryBackend: b.store}
	var err error
	if b.unit, err = NewLogicalUnit(backend, testOptions()); err != nil {
		t.Fatal(err)
	}
	b.target = NewTarget("iqn.2026-01.org.example:test", TargetOptions{Buffers: b.buffers})
	if err := b.target.Map(0, b.unit); err != nil {
		t.Fatal(err)
	}
	b.nexus = b.login("iqn.2026-01.org.example:host,i,0x800000000001")
	b.fill()
	return b, backend
}

func TestReadUsesTheCacheUnlessItHasFUA(t *testing.T) {
	for flags, want := range map[byte]string{0: "c", bitDPO: "d", bitFUA: "m", bitFUA | bitDPO: "m"} {
		b, backend := newRecordingTestbed(t)
		check := func(what string, got []byte, calls int) {
			t.Helper()
			if backend.reads != strings.Repeat(want, calls) || len(got) == 0 || !bytes.HasPrefix(b.store.data, got) {
				t.Errorf("%s with flags %#x: %d bytes by the calls %q", what, flags, len(got), backend.reads)
			}
			backend.reads = ""
		}
		check("READ(10)", b.good(cdb10(0x28, flags, 0, 2), nil, 2*blockSize).Data, 1)
		check("READ(12)", b.good(cdb(0xA8, flags, 0, 0, 0, 0, 0, 0, 0, 2), nil, 2*blockSize).Data, 1)
		check("READ(16)", b.good(cdb16(0x88, flags, 0, 2), nil, 2*blockSize).Data, 1)
		check("part of a block", b.good(cdb10(0x28, flags, 0, 1), nil, 100).Data, 1)
		_, got := b.inPieces(cdb10(0x28, flags, 0, 3), nil, 3*blockSize, blockSize)
		check("pieces", got, 3)
		b.store.blocked = true
		x := b.startPipelined(b.nexus, opRead10, flags)
		b.finishBackwards(x)
		check("a pipeline", x.got, transferPieces)
	}
}

// largeBackend has every address of a READ(6), and repeats its first blocks there.
type largeBackend struct{ *readRecorder }

func (largeBackend) Size() int64 { return 1 << 40 }

func (b largeBackend) ReadCached(lane int, p []byte, _ int64, retain bool, done func(error)) {
	b.readRecorder.ReadCached(lane, p, 0, retain, done)
}

func (b largeBackend) Read(lane int, p []byte, _ int64, done func(error)) {
	b.readRecorder.Read(lane, p, 0, done)
}

// In READ(6), the places of FUA and DPO belong to the address.
func TestRead6HasNoCacheBits(t *testing.T) {
	b, backend := newRecordingTestbed(t)
	b.unit.backend = largeBackend{backend}
	b.unit.cached = largeBackend{backend}
	b.good(cdb(0x08, bitFUA|bitDPO, 0, 0, 1), nil, blockSize)
	if backend.reads != "c" {
		t.Errorf("the calls were %q", backend.reads)
	}
}

func TestOtherCommandsReadTheMedium(t *testing.T) {
	b, backend := newRecordingTestbed(t)
	data := bytes.Clone(b.store.data[:blockSize])
	list := (&copyBuilder{}).target(b.naa()).blocks(0, 0, 8, 0, 32).list()
	for name, run := range map[string]func(){
		"VERIFY":           func() { b.good(cdb10(0x2F, 0, 0, 1), nil, 0) },
		"VERIFY of data":   func() { b.good(cdb10(0x2F, 2, 0, 1), data, 0) },
		"WRITE AND VERIFY": func() { b.good(cdb10(0x2E, 2, 0, 1), data, 0) },
		"ORWRITE":          func() { b.good(cdb16(0x8B, 0, 0, 1), data, 0) },
		"EXTENDED COPY":    func() { b.wantStatus(b.copy(b.nexus, list), Good) },
	} {
		backend.reads = ""
		if run(); backend.reads == "" || strings.Trim(backend.reads, "m") != "" {
			t.Errorf("%s: the calls were %q", name, backend.reads)
		}
	}
}
