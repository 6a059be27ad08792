package archive

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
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

// Files that appear during a command are a rival's. For the next command they are garbage.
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
		if len(m.files(name)) != 0 {
			t.Errorf("the next run has left %s", name)
		}
	}
}

func TestWriterSupersedesItsDamagedCatalog(t *testing.T) {
	m := newModel(t, 1, block)
	must(t, m.run(keepAll, noCrash))
	m.withWriter(func(w *Writer) {
		must(t, errors.Join(w.save(t.Context()), w.save(t.Context())))
		file, _ := m.newestCatalog()
		m.damage(file)
		if err := w.Free(t.Context()); err == nil || len(m.files("catalog-*")) != 3 {
			t.Errorf("a deletion beside the damaged catalog: %v, and the folder has %q", err, m.files("*"))
		}
		must(t, errors.Join(w.save(t.Context()), w.Free(t.Context())))
	})
	m.wantPoints("F")
}
