package qcow2

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/iotest"

	"lunar/datapath/layout"
)

func checksumsOf(file []byte) *Checksums {
	sums := NewChecksums(int64(len(file)))
	_, _ = io.Copy(io.Discard, sums.Tee(iotest.HalfReader(bytes.NewReader(file))))
	return sums
}

// randomFile returns a disk of 3 MiB with two L2 tables, and its file.
func randomFile(t *testing.T, compress bool) (disk, file []byte) {
	disk = make([]byte, 3<<20)
	p := Plan{Size: int64(len(disk)), Data: layout.Span(0, 32<<10).Union(layout.Span(2<<20, 2<<20+32<<10))}
	random := rand.NewChaCha8([32]byte{})
	for _, r := range p.Data {
		random.Read(disk[r.Off:r.End()])
	}
	fill := func(pieces []Piece) error {
		for _, piece := range pieces {
			copy(piece.Buf, disk[piece.Off:])
		}
		return nil
	}
	if compress {
		var err error
		if p, err = p.Compress(0, fill); err != nil {
			t.Fatal(err)
		}
	}
	e := NewEncoder("f", p, fill)
	for chunk, err := e.Next(); err == nil; chunk, err = e.Next() {
		file = append(file, chunk...)
	}
	return disk, file
}

// lostClusters returns how many clusters with data cannot be read. It fails at wrong data.
func lostClusters(t *testing.T, disk, file []byte, sums *Checksums, readAhead int64) (lost int) {
	t.Helper()
	r, openErr := NewRandomReader("f", bytes.NewReader(file), sums, NewBlockCache(16<<10, readAhead))
	for i := range int64(16) {
		p, err := Piece{Off: i/8*(2<<20) + i%8*minCluster, Buf: make([]byte, minCluster)}, openErr
		if err == nil {
			_, err = r.Read(p, layout.Span(p.Off, p.Off+minCluster))
		}
		if errors.Is(err, ErrDamaged) {
			lost++
		} else if err != nil || !bytes.Equal(p.Buf, disk[p.Off:][:minCluster]) {
			t.Fatalf("the cluster at %d is wrong: %v", p.Off, err)
		}
	}
	return lost
}

func TestDamageCostsOnlyItsPart(t *testing.T) {
	for _, compress := range []bool{false, true} {
		disk, file := randomFile(t, compress)
		sums, err := DecodeChecksums("f", checksumsOf(file).Encode("f"))
		if err != nil {
			t.Fatal(err)
		}
		want, perBlock := []int{16, 16, 8, 8, 0, 0}, 1 // header, L1, L2, L2, refcounts
		if compress {
			perBlock = 2 // frames cross blocks
		}
		for _, readAhead := range []int64{0, 1 << 20} {
			for at := 0; at < len(file)-minCluster; at += minCluster {
				damaged := slices.Clone(file)
				clear(damaged[at:][:8]) // in a table, that looks like a hole
				lost := lostClusters(t, disk, damaged, sums, readAhead)
				i := at / minCluster
				if i < len(want) && lost != want[i] || i >= len(want) && (lost < 1 || lost > perBlock) {
					t.Errorf("compress=%t: damage at %d costs %d clusters", compress, at, lost)
				}
			}
			if lost := lostClusters(t, disk, file[:len(file)-2*minCluster], sums, readAhead); lost < 2 || lost > 3 {
				t.Errorf("compress=%t: a short file lacks %d clusters", compress, lost)
			}
		}
	}
}

func TestInvalidChecksumsAreRefused(t *testing.T) {
	data := checksumsOf(encode(smallPlan)).Encode("f")
	if _, err := DecodeChecksums("g", data); err == nil {
		t.Error("the checksums of another file were accepted")
	}
	for at := range data {
		changed := slices.Clone(data)
		changed[at]++
		for _, bad := range [][]byte{changed, data[:at]} {
			if _, err := DecodeChecksums("f", bad); err == nil {
				t.Errorf("damage at %d was accepted", at)
			}
		}
	}
}

// Stored checksums depend on these sizes.
func TestBlockSizes(t *testing.T) {
	for length, want := range map[int64]int64{
		0: 4 << 10, 1 << 30: 4 << 10, 1<<30 + 1: 8 << 10, 16 << 30: 64 << 10, 512 << 30: 64 << 10, 1 << 40: 128 << 10,
	} {
		if got := blockSize(length); got != want {
			t.Errorf("%d bytes have blocks of %d, want %d", length, got, want)
		}
	}
}

func TestCacheIsBounded(t *testing.T) {
	c, block := NewBlockCache(3*minCluster, 0), make([]byte, minCluster)
	for at := range int64(10) {
		c.add(blockKey{at: at}, block)
		c.get(blockKey{at: 0})
	}
	if len(c.blocks) != 3 || c.get(blockKey{at: 0}) == nil || c.get(blockKey{at: 9}) == nil {
		t.Errorf("the cache has %v", c.blocks)
	}
}

func FuzzChecksums(f *testing.F) {
	data := checksumsOf(encode(smallPlan)).Encode("f")
	f.Add(data[:len(data)-checksumsTail])
	f.Fuzz(func(t *testing.T, body []byte) {
		data := bigEndian.AppendUint64(slices.Clone(body), namedSum("f", body))
		if c, err := DecodeChecksums("f", data); err == nil && !bytes.Equal(c.Encode("f"), data) {
			t.Errorf("%x is stored again as %x", data, c.Encode("f"))
		}
	})
}
