package archive

import (
	"context"
	"errors"
	"io"
	"os"
	"path"
	"slices"
	"testing"

	"lunar/appliance/service/backup/destination"
)

// sweep opens the folder as a run does whose snapshots are gone, and returns the uncataloged points.
func (m *modelImage) sweep(then func(*Writer)) []string {
	m.t.Helper()
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(m.t.Context(), s, volumeID, "V", false)
	must(m.t, err)
	w.Abandon(func(*Point) bool { return true })
	must(m.t, w.Sweep(m.t.Context()))
	if then != nil {
		then(w)
	}
	return w.Uncataloged()
}

// A destination that has refused deletions still has its older catalogs, which lack the newest point.
func TestLostCatalogDeletesNoPoint(t *testing.T) {
	for name, lose := range map[string]func(m *modelImage, catalogs []string){
		"the commit is damaged": func(m *modelImage, catalogs []string) { m.damage(catalogs[3]) },
		"both are damaged":      func(m *modelImage, catalogs []string) { m.damage(catalogs[2]); m.damage(catalogs[3]) },
		"both are missing": func(m *modelImage, catalogs []string) {
			must(m.t, errors.Join(os.Remove(catalogs[2]), os.Remove(catalogs[3])))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t, 1, 8*block)
			m.refuseDeletions(destination.ErrLocked)
			newest := m.addPoints(2)[1]
			point := pointOfFile(newest)
			m.wrap = nil
			lose(m, m.files("catalog-*"))
			for range 2 {
				got := m.sweep(func(w *Writer) { must(t, w.save(t.Context())) })
				must(t, m.run(keepAll, noCrash))
				if _, err := os.Stat(newest); err != nil || !slices.Equal(got, []string{point}) {
					t.Fatalf("uncataloged: %q; %v", got, err)
				}
			}
			m.sweep(func(w *Writer) { must(t, w.DeleteUncataloged(t.Context(), []string{point})) })
			if left := m.files("*" + point + "*"); len(left) > 0 {
				t.Errorf("left over: %q", left)
			}
			m.wantPoints("Fii")
		})
	}
}

// Release 0.8 records no removed points, and its interrupted deletions must not stay forever.
func TestLeftoversOfAnOlderRelease(t *testing.T) {
	m := newModel(t, 1, 8*block)
	m.addPoints(1)
	leftover := path.Join(path.Dir(m.files("*.qcow2")[0]), "a@20010101-000000-abcd.00000000.qcow2")
	must(t, os.WriteFile(leftover, nil, 0o600))
	s := m.open()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	w.Removed = nil
	data, err := w.encode()
	must(t, err)
	s.Close()
	must(t, os.WriteFile(path.Join(m.dir, w.current), data, 0o600))
	if got := m.sweep(nil); len(got) > 0 || len(m.files("*.qcow2")) != 1 {
		t.Errorf("uncataloged: %q in %q", got, m.files("*"))
	}
}

// forgetfulStore omits a file from all listings but the first, and must not be asked to replace it.
type forgetfulStore struct {
	destination.Store
	file     string
	listings int
}

func (s *forgetfulStore) List(ctx context.Context) ([]destination.Entry, error) {
	all, err := s.Store.List(ctx)
	s.listings++
	return slices.DeleteFunc(all, func(e destination.Entry) bool {
		return s.listings > 1 && path.Base(e.Name) == s.file
	}), err
}

func (s *forgetfulStore) Put(
	ctx context.Context, name string, c destination.Content, verify func(io.Reader) error,
) (string, error) {
	if path.Base(name) == s.file {
		return "", errors.New("rclone would overwrite the unlisted file in place")
	}
	return s.Store.Put(ctx, name, c, verify)
}

func TestUnlistedFileIsNotMerged(t *testing.T) {
	m := newModel(t, 1, 8*block)
	upper := path.Base(m.addPoints(2)[1])
	m.wrap = func(s destination.Store) destination.Store { return &forgetfulStore{Store: s, file: upper} }
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	_, err = w.Prune(t.Context(), "", keepOne, m.clock.Location())
	must(t, err)
}
