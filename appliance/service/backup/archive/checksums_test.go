package archive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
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

// openNewest opens the newest point as a mapping does.
func (m *modelImage) openNewest() (chain *OpenChain, s destination.Store) {
	m.t.Helper()
	s = m.open()
	m.t.Cleanup(s.Close)
	must(m.t, WithCopy(m.t.Context(), s, "V", ByName(imagePath, ""), func(c *Copy) (err error) {
		chain, err = c.OpenRandom(m.t.Context(), s, nil)
		return err
	}))
	return chain, s
}

func (m *modelImage) pruneTo(points int) {
	m.withWriter(func(w *Writer) {
		_, err := w.Prune(m.t.Context(), "", retention.Policy{Last: points}, time.UTC)
		must(m.t, err)
	})
}

// The scan and the random reads open a file separately, so a merge can give them different files.
func TestMergeBesideAScanIsNoDamage(t *testing.T) {
	m := newModel(t, 1, 64*block)
	file := m.addPoints(2)[1]
	old, err := os.ReadFile(file)
	must(t, err)
	m.pruneTo(1)
	chain, _ := m.openNewest()
	chain.serving = false
	_, err = chain.openVerified(t.Context(), filepath.Base(file), bytes.NewReader(old))
	if err == nil || errors.Is(err, qcow2.ErrDamaged) {
		t.Error(err)
	}
}

func TestReopenNeverScans(t *testing.T) {
	m, ctx, p := newModel(t, 1, 64*block), t.Context(), make([]byte, block)
	m.addPoints(3)
	chain, s := m.openNewest()
	m.pruneTo(2)
	m.removeChecksums()
	must(t, chain.Reopen(ctx, s))
	must(t, chain.Read(p, 2*block)) // from the top file
	err := chain.Diagnose(ctx, p, 0, chain.Read(p, 0))
	if !errors.Is(err, errChanged) || errors.Is(err, qcow2.ErrDamaged) || chain.progress.done > 0 {
		t.Fatalf("after a scan of %d bytes: %v", chain.progress.done, err)
	}

	m.wantMapping(0, true) // stores the checksums
	must(t, chain.Reopen(ctx, s))
	must(t, chain.Read(p, 0))
	if !bytes.Equal(p, m.content[:block]) {
		t.Error("the block is wrong")
	}
}

// checksumsFaultStore refuses to store checksums, and fails a number of times to open them.
type checksumsFaultStore struct {
	destination.Store
	puts, failingOpens int
}

func (s *checksumsFaultStore) Put(
	ctx context.Context, name string, c destination.Content, verify func(io.Reader) error,
) (string, error) {
	if strings.HasSuffix(name, checksumsExtension) {
		s.puts++
		return "", api.Errorf(api.Refused, "access denied")
	}
	return s.Store.Put(ctx, name, c, verify)
}

func (s *checksumsFaultStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if strings.HasSuffix(name, checksumsExtension) && s.failingOpens > 0 {
		s.failingOpens--
		return nil, api.Errorf(api.Busy, "slow down")
	}
	return s.Store.Open(ctx, name, version)
}

func (s *checksumsFaultStore) wrap(inner destination.Store) destination.Store {
	s.Store = inner
	return s
}

func TestBackupAndMergeNeedNoChecksums(t *testing.T) {
	m := newModel(t, 1, 64*block)
	m.wrap = new(checksumsFaultStore).wrap
	m.addPoints(1)
	must(t, m.run(keepOne, noCrash))
	m.wrap = nil
	m.wantPoints("F")
}

func TestResumedBackupKeepsOnlyMatchingChecksums(t *testing.T) {
	for _, outdated := range []bool{false, true} {
		m, faults := newModel(t, 1, 64*block), &checksumsFaultStore{}
		m.withWriter(func(w *Writer) {
			p := &Point{Taken: m.clock}
			must(t, w.Begin(t.Context(), p))
			m.points[p.Name] = m.content
			must(t, w.Add(t.Context(), p, m.source(w, m.content)))
		})
		if outdated {
			must(t, os.Remove(m.files("*.qcow2")[0]))
			m.content[0]++
		}
		m.wrap = faults.wrap
		if err := m.run(keepAll, noCrash); (err != nil) != outdated || (faults.puts > 0) != outdated {
			t.Errorf("outdated=%t: after %d writes of checksums: %v", outdated, faults.puts, err)
		}
	}
}

func TestFailedReadOfChecksumsStartsNoScan(t *testing.T) {
	m := newEncryptedModel(t, 1, 64*block)
	must(t, m.run(keepAll, noCrash))
	for failures, wantOpen := range map[int]bool{1: true, checksumsAttempts: false} {
		chain, s := m.openNewest()
		name := chain.source.File
		in, err := destination.OpenRandom(t.Context(), s, chain.source.catalog.pathOf(name))
		must(t, err)
		clear(chain.sums)
		chain.serving = false
		chain.source.store = &checksumsFaultStore{Store: s, failingOpens: failures}
		if _, err = chain.openVerified(t.Context(), name, in); (err == nil) != wantOpen || chain.progress.done > 0 {
			t.Errorf("after %d failures and a scan of %d bytes: %v", failures, chain.progress.done, err)
		}
	}
	m.damage(m.files("*.sums*")[0])
	m.wantMapping(0, true)
}

// failingFile fails a number of reads.
type failingFile struct {
	io.ReaderAt
	err   error
	times int
}

func (f *failingFile) ReadAt(p []byte, off int64) (int, error) {
	if f.times > 0 {
		f.times--
		return 0, f.err
	}
	return f.ReaderAt.ReadAt(p, off)
}

func TestOnlyALastingLossIsDamageOfAMapping(t *testing.T) {
	for _, c := range []struct {
		err    error
		times  int
		points string
	}{{errRead, 2, "x"}, {errRead, 1, "F"}, {api.Errorf(api.Refused, "access denied"), 2, "F"}} {
		m, ctx, p := newModel(t, 1, 64*block), t.Context(), make([]byte, block)
		data, err := os.ReadFile(m.addPoints(1)[0])
		must(t, err)
		chain, _ := m.openNewest()
		file := &failingFile{ReaderAt: bytes.NewReader(data), err: c.err}
		chain.files[0].RandomReader, err = chain.openVerified(ctx, chain.source.File, file)
		must(t, err)
		file.times = c.times
		if err := chain.Diagnose(ctx, p, 0, chain.Read(p, 0)); errors.Is(err, qcow2.ErrDamaged) {
			_ = chain.MarkDamage(ctx, err)
		} else if err == nil && !bytes.Equal(p, m.content[:block]) {
			t.Error("the block is wrong")
		}
		m.wantPoints(c.points)
	}
}

func TestUnfinishedChecksumsOfAMappingStay(t *testing.T) {
	m := newModel(t, 1, 4*block)
	m.addPoints(1)
	chain, s := m.openNewest()
	pin := Pin{Point: chain.source.Point, Mapping: volumeID, Until: time.Now().Add(time.Hour)}
	must(t, AddPin(t.Context(), s, chain.source.Folder(), pin))
	part := m.files("*.sums")[0] + ".part"
	must(t, os.WriteFile(part, nil, 0o600))
	must(t, m.run(keepAll, noCrash))
	_, err := os.Stat(part)
	must(t, err)

	must(t, os.Remove(m.files("pin-*")[0]))
	must(t, m.run(keepAll, noCrash))
	if left := m.files("*.part"); len(left) > 0 {
		t.Errorf("left over: %q", left)
	}
}
