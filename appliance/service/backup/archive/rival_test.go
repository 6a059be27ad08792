package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

func TestWriterNoticesAReplacedCatalog(t *testing.T) {
	for saves := 1; saves <= 3; saves++ {
		m := newModel(t, 1, block)
		must(t, m.run(keepAll, noCrash))
		file, _ := m.newestCatalog()
		rivals, err := os.ReadFile(file)
		must(t, err)
		m.withWriter(func(w *Writer) {
			p := &Point{Taken: time.Now()}
			must(t, w.Begin(t.Context(), p))
			for w.saves < saves {
				must(t, w.save(t.Context()))
			}
			file, _ := m.newestCatalog()
			must(t, os.WriteFile(file, rivals, 0o600))
			if err := w.Commit(t.Context(), p, p.Taken); !errors.Is(err, errRival) {
				t.Errorf("commit after catalog %d of the run was replaced: %v", saves, err)
			}
		})
	}
}

// Files that appear during a command are a rival's. The rival may have committed them, so they stay.
func TestWriterSparesARivalsFiles(t *testing.T) {
	const point = "20000101-000000-abcd"
	for _, name := range []string{"disk@" + point + ".00000001.qcow2", setupFileOf(point)} {
		m := newModel(t, 1, block)
		must(t, m.run(keepAll, noCrash))
		catalog, _ := m.newestCatalog()
		m.withWriter(func(w *Writer) {
			must(t, os.WriteFile(filepath.Join(filepath.Dir(catalog), name), nil, 0o600))
			must(t, w.save(t.Context()))
			if err := w.Free(t.Context()); !errors.Is(err, errRival) || len(m.files(name)) != 1 {
				t.Errorf("%s: %v, and the folder has %q", name, err, m.files("*"))
			}
		})
		must(t, m.run(keepAll, noCrash))
		if len(m.files(name)) != 1 {
			t.Errorf("the next run has deleted %s", name)
		}
	}
}

// fullStore refuses every file while isFull returns true.
type fullStore struct {
	destination.Store
	isFull func() bool
}

func (s fullStore) Put(ctx context.Context, name string, c destination.Content, verify func(io.Reader) error) (string, error) {
	if s.isFull() {
		return "", api.Errorf(api.Full, "the destination is full")
	}
	return s.Store.Put(ctx, name, c, verify)
}

func TestWriterSupersedesItsDamagedCatalog(t *testing.T) {
	for _, free := range []func(*Writer) error{
		func(w *Writer) error { return w.Free(t.Context()) },
		func(w *Writer) error { return w.deleteGarbage(t.Context(), false) },
	} {
		m := newModel(t, 1, block)
		must(t, m.run(keepAll, noCrash))
		m.withWriter(func(w *Writer) {
			must(t, errors.Join(w.save(t.Context()), w.save(t.Context())))
			file, _ := m.newestCatalog()
			m.damage(file)
			full := true
			w.store = fullStore{w.store, func() bool { return full }}
			if err := free(w); !errors.Is(err, errRival) || len(m.files("catalog-*")) != 3 {
				t.Errorf("a deletion beside the damaged catalog: %v, and the folder has %q", err, m.files("*"))
			}
			full = false
			must(t, free(w))
		})
		m.wantPoints("F")
	}
}

func TestOnlyCatalogIsDamagedOnAFullDestination(t *testing.T) {
	for _, leavesTornFile := range []bool{false, true} {
		m := newModel(t, 1, 8*block)
		m.addPoints(2)
		m.withWriter(func(w *Writer) {
			must(t, errors.Join(w.save(t.Context()), w.save(t.Context()), w.Free(t.Context())))
			file, number := m.newestCatalog()
			m.damage(file)
			w.store = fullStore{w.store, func() bool {
				full := len(m.files("*.qcow2")) > 1
				if full && leavesTornFile {
					torn := filepath.Join(filepath.Dir(file), fmt.Sprintf("catalog-%010d.json", number+1))
					must(t, os.WriteFile(torn, []byte("{"), 0o600))
				}
				return full
			}}
			w.Points = w.Points[:1]
			w.dropUnneeded()
			must(t, w.save(t.Context()))
		})
		m.wantPoints("F")
	}
}
