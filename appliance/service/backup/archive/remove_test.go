package archive

import (
	"errors"
	"testing"
)

// b is a under a new name, so its file depends on those of a.
func TestRemoveLeavesOtherCopies(t *testing.T) {
	for steps, err := 0, errCrash; err != nil; steps++ {
		m := newModel(t, 1, 0)
		m.addPoint(keepAll, nil, "a1")
		m.addPoint(keepAll, nil, "a2", "b1")
		s := &crashingStore{m.open(), noCrash}
		w, failed := OpenWriter(t.Context(), s, volumeID, "V", false)
		must(t, failed)
		s.steps = steps
		if _, err = w.Remove(t.Context(), "a"); err == nil {
			err = w.Free(t.Context())
		}
		if s.Close(); !errors.Is(err, errCrash) {
			must(t, err)
		}
		got := m.listCopies()
		if got != "2:b" && (err == nil || got != "1:a 2:a,b") || err == nil && len(m.files("*.qcow2")) != 2 {
			t.Fatalf("after %d steps: %s, %q", steps, got, m.files("*"))
		}
	}
}

// a was renamed to b, and then a revert gave it another ID.
func TestRemovalFollowsTheImage(t *testing.T) {
	m := newModel(t, 1, 0)
	for _, image := range []string{"a1", "b1", "b2"} {
		m.addPoint(keepAll, nil, image)
	}
	s := m.open()
	defer s.Close()
	r, err := PlanRemoval(t.Context(), s, volumeID, "a")
	if err != nil || len(r.Newest) != 1 || r.Newest[0].Path != "b" || r.Newest[0].LiveID != 2 {
		t.Errorf("%+v, %v", r, err)
	}
}
