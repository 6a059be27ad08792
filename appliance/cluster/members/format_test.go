package members

import (
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/cluster/store"
)

func TestNewerFormatIsNotOpened(t *testing.T) {
	t.Parallel()
	db := newNode(t, "a")
	must(t, db.Init(t.Context()))
	_, err := db.KV.RaiseFormat(t.Context(), store.Format+1)
	must(t, err)
	must(t, db.Close())
	_, err = Open(t.Context(), db.options)
	wantErr(t, err, store.ErrNewerFormat)
}

// A saved file names its format, so that a restore can refuse it before it replaces anything.
func TestNewerFormatIsNotRestored(t *testing.T) {
	t.Parallel()
	db := open(t, t.TempDir())
	_, err := db.KV.RaiseFormat(t.Context(), store.Format)
	must(t, err)
	body, head, err := db.Engine.spool(t.Context(), t.TempDir())
	must(t, err)
	if head.Format != store.Format {
		t.Errorf("the header has format %d", head.Format)
	}
	head.Format++
	file, err := os.Create(filepath.Join(t.TempDir(), "saved"))
	must(t, err)
	must(t, writeSave(file, head, body))
	must(t, file.Close())
	must(t, body.Close())
	must(t, db.Close())

	o := restoreOptions(db.options, file.Name())
	o.Force = true
	_, err = Restore(t.Context(), o)
	wantErr(t, err, store.ErrNewerFormat)
	if moved, _ := filepath.Glob(filepath.Join(o.Dir, "*.before-*")); len(moved) > 0 {
		t.Errorf("the refused restore has moved %v", moved)
	}
	open(t, o.Dir)
}
