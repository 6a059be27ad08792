package archive

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"time"

	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
)

// mapNewest reads the newest point block by block. It returns the number of blocks that it could not read, and the
// bytes that had to be verified beforehand.
func (m *modelImage) mapNewest() (lost int, scanned int64, err error) {
	m.t.Helper()
	s := m.open()
	defer s.Close()
	err = WithCopy(m.t.Context(), s, "V", ByName(imagePath, ""), func(c *Copy) error {
		chain, err := c.OpenRandom(m.t.Context(), s, func(done, _ int64) { scanned = done })
		for off, p := 0, make([]byte, block); err == nil && off < len(m.content); off += block {
			if chain.Read(p, int64(off)) != nil {
				lost++
			} else if !bytes.Equal(p, m.content[off:][:block]) {
				m.t.Fatalf("the block at %d is wrong", off)
			}
		}
		return err
	})
	return lost, scanned, err
}

func (m *modelImage) wantMapping(wantLost int, wantScan bool) {
	m.t.Helper()
	if lost, scanned, err := m.mapNewest(); err != nil || lost != wantLost || scanned > 0 != wantScan {
		m.t.Fatalf("%d blocks are lost, and %d bytes were scanned: %v", lost, scanned, err)
	}
}

func (m *modelImage) removeChecksums() {
	for _, file := range m.files("*.sums*") {
		must(m.t, os.Remove(file))
	}
}

func TestChecksumsSurviveMerges(t *testing.T) {
	for _, encrypt := range []bool{false, true} {
		for _, compress := range []bool{false, true} {
			m := newModel(t, 1, 64*block)
			if encrypt {
				m = newEncryptedModel(t, 1, 64*block)
			}
			m.compress = compress
			for range 2 {
				m.content[0]++
				must(t, m.run(keepOne, noCrash))
				m.wantMapping(0, false)
			}
			files := m.files("*.qcow2*")
			if len(files) != 1 || len(m.files("*.sums*")) != 1 {
				t.Fatalf("after the merge: %q", m.files("*"))
			}
			data, err := os.ReadFile(files[0])
			must(t, err)
			data[len(data)-8*block]++
			must(t, os.WriteFile(files[0], data, 0o600))
			if lost, scanned, err := m.mapNewest(); lost < 1 || lost > 2 || scanned > 0 || err != nil {
				t.Errorf("encrypt=%t, compress=%t: %d lost, %d scanned: %v", encrypt, compress, lost, scanned, err)
			}
		}
	}
}

func TestFilesWithoutChecksumsAreVerifiedFirst(t *testing.T) {
	m := newModel(t, 1, 64*block)
	files := m.addPoints(2)
	m.removeChecksums()
	m.wantMapping(0, true)
	m.wantMapping(0, false)

	m.damage(m.files("*.sums")[0])
	m.wantMapping(0, true)
	m.wantPoints("Fi")

	m.removeChecksums()
	m.damage(files[0])
	m.wantMapping(63, true) // all but the block of the increment
	must(t, os.Remove(files[0]))
	m.wantMapping(63, false)

	m.removeChecksums()
	m.damage(files[1])
	if _, _, err := m.mapNewest(); !errors.Is(err, qcow2.ErrDamaged) {
		t.Error(err)
	}
}

// Release 0.8 merges and deletes files, and leaves their checksums as they are.
func TestChecksumsAfterAnOlderRelease(t *testing.T) {
	m := newModel(t, 1, 64*block)
	m.addPoints(2)
	old := map[string][]byte{}
	for _, file := range m.files("*.sums") {
		data, err := os.ReadFile(file)
		must(t, err)
		old[file] = data
	}
	m.content[0]++
	must(t, m.run(keepAll, noCrash))
	upper := m.files("*.sums")[2]
	data, err := os.ReadFile(upper)
	must(t, err)
	old[upper] = data

	s := m.open()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	_, err = w.Prune(t.Context(), "", keepOne, time.UTC)
	must(t, err)
	s.Close()
	for file, data := range old {
		must(t, os.WriteFile(file, data, 0o600))
	}
	m.wantMapping(0, true)
	m.wantPoints("F")
	must(t, m.run(keepAll, noCrash))
	if len(m.files("*.sums")) != 2 {
		t.Errorf("left over: %q", m.files("*"))
	}
}

// A merge that replaces a file while a mapping opens it is no damage, and the mapping starts again.
func TestMergeWhileAMappingOpens(t *testing.T) {
	m := newModel(t, 1, 64*block)
	m.addPoints(3)
	m.removeChecksums()
	s, merged := m.open(), false
	defer s.Close()
	mergeOnce := func(int64, int64) {
		if !merged {
			merged = true
			m.withWriter(func(w *Writer) {
				_, err := w.Prune(t.Context(), "", retention.Policy{Last: 2}, time.UTC)
				must(t, err)
			})
		}
	}
	must(t, WithCopy(t.Context(), s, "V", ByName(imagePath, ""), func(c *Copy) error {
		chain, err := c.OpenRandom(t.Context(), s, mergeOnce)
		if err == nil && chain.Incomplete() != nil {
			t.Error(chain.Incomplete())
		}
		return err
	}))
	m.wantPoints("Fi")
}
