package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/layout"
)

const (
	volumeID  = "0123456789abcdef"
	imagePath = "-vm: ä/disk.img"
	block     = 4096
)

var (
	long     = os.Getenv("LUNAR_LONG") != ""
	errCrash = errors.New("crash")
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// crashingStore changes nothing any more after a number of steps.
type crashingStore struct {
	destination.Store
	steps int
}

func (s *crashingStore) step() error {
	if s.steps--; s.steps < 0 {
		return errCrash
	}
	return nil
}

func (s *crashingStore) Put(ctx context.Context, name string, c destination.Content, verify func(io.Reader) error) (string, error) {
	if err := s.step(); err != nil {
		return "", err
	}
	version, err := s.Store.Put(ctx, name, c, func(r io.Reader) error { return errors.Join(s.step(), verify(r)) })
	return version, errors.Join(err, s.step())
}

func (s *crashingStore) Delete(ctx context.Context, entries []destination.Entry) error {
	for i := range entries {
		if err := s.step(); err != nil {
			return err
		}
		if err := s.Store.Delete(ctx, entries[i:i+1]); err != nil {
			return err
		}
	}
	return nil
}

// modelImage is an image in memory, with its content at each point of a real destination.
type modelImage struct {
	t       *testing.T
	kind    string // "" or "rclone:"
	dir     string
	random  *rand.ChaCha8
	content []byte
	points  map[string][]byte
	clock   time.Time
	read    atomic.Int64
	badFrom int64 // reads from this offset on fail, unless it is 0

	compress, encrypt bool
	envFile           string // default: an empty one

	wrap func(destination.Store) destination.Store // adds faults, unless it is nil
}

func newModel(t *testing.T, seed byte, size int) *modelImage {
	m := &modelImage{t: t, dir: t.TempDir(), random: rand.NewChaCha8([32]byte{seed}), content: make([]byte, size),
		points: map[string][]byte{}, clock: time.Unix(1e9, 0)}
	m.random.Read(m.content)
	return m
}

func (m *modelImage) open() destination.Store {
	s, err := destination.Open(m.t.Context(), destination.Options{Location: m.kind + m.dir,
		EnvFile: cmp.Or(m.envFile, m.emptyFile()), Home: m.dir, Timeout: time.Hour, Encrypt: m.encrypt})
	must(m.t, err)
	if m.wrap != nil {
		return m.wrap(s)
	}
	return s
}

// emptyFile also stands for a file of the user's at the destination.
func (m *modelImage) emptyFile() string {
	path := filepath.Join(m.dir, "empty")
	must(m.t, os.WriteFile(path, nil, 0o600))
	return path
}

// differences returns the blocks of now that base does not have.
func differences(now, base []byte) (out layout.Ranges) {
	for off := 0; off < len(now); off += block {
		if end := min(off+block, len(now)); end > len(base) || !bytes.Equal(now[off:end], base[off:end]) {
			out = out.Append(layout.Range{Off: int64(off), Len: block})
		}
	}
	return out
}

const noCrash = 1 << 30

// run writes the pending point, or a new one, and prunes.
func (m *modelImage) run(keep retention.Policy, steps int) error {
	ctx, s := m.t.Context(), &crashingStore{m.open(), steps}
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	if err != nil {
		return err
	}
	if err := w.Sweep(ctx); err != nil {
		return err
	}
	m.clock = m.clock.Add(25 * time.Minute)
	p := &Point{Taken: m.clock}
	if n := len(w.Points); n > 0 && w.Points[n-1].Pending {
		p = w.Points[n-1]
	} else {
		err = w.Begin(ctx, p)
		m.points[p.Name] = slices.Clone(m.content)
	}
	if err == nil {
		err = w.Add(ctx, p, m.source(w, m.points[p.Name]))
	}
	if err == nil {
		err = w.Commit(ctx, p, p.Taken)
	}
	if err == nil {
		_, err = w.Prune(ctx, "", keep, time.UTC)
	}
	if err == nil && s.steps < 0 { // a failed deletion may pass in silence
		return errCrash
	}
	return err
}

func (m *modelImage) source(w *Writer, content []byte) Source {
	s := Source{Image: Image{Path: imagePath, Size: int64(len(content))}, Data: differences(content, make([]byte, len(content)))}
	s.Compress = m.compress
	s.Read = func(p []byte, off int64) error {
		if m.badFrom > 0 && off >= m.badFrom {
			return errCrash
		}
		m.read.Add(int64(copy(p, content[off:])))
		return nil
	}
	base := w.Bases().Find(s.Image, func(*Image) bool { return true })
	if base != nil && w.CheckBase(base, s.Size) == nil {
		s.Base, s.Changed = base, differences(content, m.points[pointOf(destination.Entry{Name: base.File})])
	}
	return s
}

func (m *modelImage) restore(s destination.Store, point string) (content []byte, err error) {
	err = WithCopy(m.t.Context(), s, "V", ByName(imagePath, point), func(c *Copy) error {
		content = make([]byte, c.Size)
		return c.Restore(m.t.Context(), func(p []byte, off int64) error { copy(content[off:], p); return nil })
	})
	return content, err
}

// verify restores every point that is listed as good, and returns all.
func (m *modelImage) verify() []api.BackupPoint {
	m.t.Helper()
	s := m.open()
	defer s.Close()
	all, err := Points(m.t.Context(), s, "")
	must(m.t, err)
	for _, p := range all {
		if p.Images[0].Damaged {
			continue
		}
		if got, err := m.restore(s, p.Name); err != nil || !bytes.Equal(got, m.points[p.Name]) {
			m.t.Fatalf("point %s differs at %v: %v", p.Name, differences(got, m.points[p.Name]), err)
		}
		if m.kind == "" && m.wrap == nil {
			m.verifyRandomReads(s, p.Name)
		}
	}
	return all
}

func (m *modelImage) verifyWithQEMU() {
	m.t.Helper()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		m.t.Skipf("%v: run appliance/test/packages.sh client", err)
	}
	raw := filepath.Join(m.t.TempDir(), "raw")
	for _, p := range m.verify() {
		must(m.t, os.WriteFile(raw, m.points[p.Name], 0o600))
		if out, err := exec.Command("qemu-img", "compare", "-f", "raw", raw, filepath.Join(m.dir, p.Images[0].File)).CombinedOutput(); err != nil {
			m.t.Fatalf("point %s: %v: %s", p.Name, err, out)
		}
	}
}

func (m *modelImage) files(pattern string) []string {
	all, err := filepath.Glob(filepath.Join(m.dir, "V-"+volumeID, pattern))
	must(m.t, err)
	return all
}

func (m *modelImage) damage(file string) {
	data, err := os.ReadFile(file)
	must(m.t, err)
	data[len(data)*3/4] ^= 1
	must(m.t, os.WriteFile(file, data, 0o600))
}
