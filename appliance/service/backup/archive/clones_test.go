package archive

import (
	"testing"

	"lunar/appliance/service/backup/retention"
)

// A run does not check or replace the copy of a template that belongs to another series.
func TestCloneNeedsAnIntactOrigin(t *testing.T) {
	m := newModel(t, 1, 0)
	m.addPoint(retention.Policy{Last: 1}, nil, "a1", "template2")
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	base := w.OriginBase(1, block)
	if base == nil || base.Path != "template" {
		t.Fatalf("the intact origin is %+v", base)
	}
	w.Files[base.File].Damaged = true
	if w.OriginBase(1, block) != nil {
		t.Error("a damaged file is a base")
	}
	w.Files[base.File].Damaged = false
	delete(w.byName, base.File)
	if w.OriginBase(1, block) != nil {
		t.Error("a missing file is a base")
	}
}
