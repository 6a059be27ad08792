package archive

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
)

var errRead = errors.New("input/output error")

// rottenStore fails the reads of one file after some bytes, as restic does with a damaged pack.
type rottenStore struct {
	destination.Store
	file   string
	after  int64
	times  int  // how often it fails
	outage bool // from the first failure on, no file can be opened
	down   bool
}

func (s *rottenStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if s.down {
		return nil, errRead
	}
	r, err := s.Store.Open(ctx, name, version)
	if err != nil || filepath.Base(name) != s.file || s.times == 0 {
		return r, err
	}
	s.times, s.down = s.times-1, s.outage
	return struct {
		io.Reader
		io.Closer
	}{io.MultiReader(io.LimitReader(r, s.after), iotest.ErrReader(errRead)), r}, nil
}

func (m *modelImage) rot(s rottenStore) {
	m.wrap = func(inner destination.Store) destination.Store { s := s; s.Store = inner; return &s }
}

// addPoints writes points with a small change each, and returns the paths of their files.
func (m *modelImage) addPoints(n int) []string {
	m.t.Helper()
	for i := range n {
		m.content[i*block]++
		must(m.t, m.run(keepAll, noCrash))
	}
	return m.files("*.qcow2")
}

// wantPoints restores the good points, and checks the list: F is a full copy, i an increment, x damaged.
func (m *modelImage) wantPoints(want string) {
	m.t.Helper()
	var got strings.Builder
	for _, p := range m.verify() {
		switch f := p.Images[0]; {
		case f.Damaged:
			got.WriteByte('x')
		case f.Full:
			got.WriteByte('F')
		default:
			got.WriteByte('i')
		}
	}
	if got.String() != want {
		m.t.Fatalf("points %s, want %s", &got, want)
	}
}

func TestUnreadableFileStartsNewChain(t *testing.T) {
	for _, after := range []int64{0, 5 * block} {
		m := newModel(t, 1, 64*block)
		m.rot(rottenStore{file: filepath.Base(m.addPoints(1)[0]), after: after, times: noCrash})
		if err := m.run(keepOne, noCrash); !errors.Is(err, qcow2.ErrDamaged) {
			t.Fatal("the merge:", err)
		}
		must(t, m.run(keepOne, noCrash))
		m.wantPoints("F")
	}
}

func TestPassingFailureIsNoDamage(t *testing.T) {
	for _, s := range []rottenStore{{times: 1}, {times: noCrash, outage: true}} {
		m := newModel(t, 1, 64*block)
		s.file = filepath.Base(m.addPoints(1)[0])
		m.rot(s)
		if err := m.run(keepOne, noCrash); err == nil || errors.Is(err, qcow2.ErrDamaged) {
			t.Fatal("the merge:", err)
		}
		m.wrap = nil
		m.wantPoints("i")
	}
}

// The header of a file whose merge was interrupted is read first of all.
func TestUnreadableMergeDoesNotBlock(t *testing.T) {
	m := newModel(t, 1, 64*block)
	m.rot(rottenStore{file: filepath.Base(m.addPoints(2)[1]), times: 1})
	if m.run(keepOne, noCrash) == nil {
		t.Fatal("the merge has succeeded")
	}
	m.rot(rottenStore{file: filepath.Base(m.files("*.qcow2")[1]), times: noCrash})
	must(t, m.run(keepAll, noCrash))
	m.wantPoints("xF")
}

func TestRestoreRemembersDamage(t *testing.T) {
	for name, spoil := range map[string]func(*modelImage, string){
		"checksum":   (*modelImage).damage,
		"unreadable": func(m *modelImage, f string) { m.rot(rottenStore{file: filepath.Base(f), times: noCrash}) },
		"missing":    func(m *modelImage, f string) { must(m.t, os.Remove(f)) },
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t, 1, 64*block)
			spoil(m, m.addPoints(3)[1])
			s := m.open()
			defer s.Close()
			if _, err := m.restore(s, ""); !errors.Is(err, qcow2.ErrDamaged) {
				t.Fatal("restore:", err)
			}
			m.wantPoints("Fxx")
			must(t, m.run(keepAll, noCrash))
			m.wantPoints("FxxF")
			must(t, m.run(retention.Policy{Last: 1}, noCrash))
			if slices.ContainsFunc(m.files("*"), func(f string) bool { return strings.HasSuffix(f, ".damaged") }) {
				t.Errorf("left over: %q", m.files("*"))
			}
		})
	}
}

// refusingStore fails to open one file.
type refusingStore struct {
	destination.Store
	file string
	err  error
}

func (s *refusingStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if filepath.Base(name) == s.file {
		return nil, s.err
	}
	return s.Store.Open(ctx, name, version)
}

func TestRefusalIsNoDamage(t *testing.T) {
	m := newModel(t, 1, 64*block)
	file, refusal := filepath.Base(m.addPoints(1)[0]), api.Errorf(api.Refused, "permission denied")
	m.wrap = func(s destination.Store) destination.Store { return &refusingStore{s, file, refusal} }
	if err := m.run(keepOne, noCrash); err == nil || errors.Is(err, qcow2.ErrDamaged) {
		t.Fatal("the merge:", err)
	}
	s := m.open()
	defer s.Close()
	if _, err := m.restore(s, ""); err == nil || errors.Is(err, qcow2.ErrDamaged) {
		t.Fatal("the restore:", err)
	}
	m.wrap = nil
	m.wantPoints("i")
}

func TestGoneImageKeepsNewestCopyToo(t *testing.T) {
	m := newModel(t, 1, 0)
	for range 3 {
		m.addPoint(keepAll, nil, "a1")
	}
	newest := m.files("a@*.qcow2")[2]
	must(t, os.Rename(newest, newest+".away"))
	m.addPoint(keepOne, func(im *Image) bool { return im.Path == "a" }, "b2")
	must(t, os.Rename(newest+".away", newest))
	if got := m.listCopies(); got != "2:a 3:a 4:b" {
		t.Error(got)
	}
}

// A listing omits the file of an older copy, which the retention keeps because the newer points lack its image.
func TestUnlistedCopyDoesNotExpire(t *testing.T) {
	m := newModel(t, 1, block)
	m.addPoint(keepAll, nil, "a1", "b2")
	older := m.files("a@*.qcow2")[0]
	m.addPoint(keepAll, nil, "b2")
	aside := filepath.Join(t.TempDir(), "aside")
	must(t, os.Rename(older, aside))
	first := m.pointNames()[0]
	m.addPoint(retention.Policy{Last: 2}, nil, "a1", "b2")
	must(t, os.Rename(aside, older))
	if m.pointNames()[0] != first {
		t.Errorf("the unlisted copy has expired: %s", m.listCopies())
	}
}

// The listing also lacks a newer copy, which is really lost. That copy must not displace the older copy.
func TestLostCopyDoesNotDisplaceAnUnlistedCopy(t *testing.T) {
	m := newModel(t, 1, 8*block)
	files := m.addPoints(2)
	aside := filepath.Join(t.TempDir(), "aside")
	must(t, errors.Join(os.Rename(files[0], aside), os.Remove(files[1])))
	must(t, m.run(retention.Policy{Last: 2}, noCrash))
	must(t, os.Rename(aside, files[0]))
	m.wantPoints("FxF")
	must(t, m.run(retention.Policy{Last: 2}, noCrash))
	m.wantPoints("Fi")
}

// One lost file makes a long chain of newer copies unusable.
func TestLostChainDoesNotDisplaceAnUnlistedCopy(t *testing.T) {
	const chain = maxAssumedLost + 1
	m := newModel(t, 1, 64*block)
	files := m.addPoints(1 + chain)
	first := m.pointNames()[0]
	must(t, errors.Join(os.Remove(files[0]), os.Remove(files[1])))
	must(t, m.run(retention.Policy{Last: chain + 1}, noCrash))
	if m.pointNames()[0] != first {
		t.Errorf("the unlisted copy has expired: %s", m.listCopies())
	}
}

// The newest copy of a deleted image is lost, and a listing omits the image's last good copy.
func TestGoneImageKeepsItsUnlistedCopy(t *testing.T) {
	m := newModel(t, 1, 0)
	for range 2 {
		m.addPoint(keepAll, nil, "a1")
	}
	files, first := m.files("a@*.qcow2"), m.pointNames()[0]
	must(t, errors.Join(os.Remove(files[0]), os.Remove(files[1])))
	m.addPoint(keepOne, func(im *Image) bool { return im.Path == "a" }, "b2")
	if m.pointNames()[0] != first {
		t.Errorf("the unlisted copy has expired: %s", m.listCopies())
	}
}

func TestLostCopiesDoNotPileUp(t *testing.T) {
	m, keep := newModel(t, 1, block), retention.Policy{Last: 2}
	for range 2 * maxAssumedLost {
		must(t, m.run(keep, noCrash))
		must(t, os.Remove(m.files("*.qcow2")[0]))
	}
	if points := len(m.pointNames()); points > keep.Last+maxAssumedLost {
		t.Errorf("%d points are left", points)
	}
}
