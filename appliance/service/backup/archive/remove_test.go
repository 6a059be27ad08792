package archive

import "testing"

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
		_, err = w.Clean(t.Context(), Cleanup{Image: "a"})
		if s.Close(); s.steps >= 0 {
			must(t, err)
		}
		got := m.listCopies()
		if got != "2:b" && (err == nil || got != "1:a 2:a,b") || err == nil && len(m.files("*.qcow2")) != 1 {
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
	w, err := Claimant{ReadOnly: true}.OpenWriter(t.Context(), s, volumeID, "V", false)
	must(t, err)
	if r := w.Plan(Cleanup{Image: "a"}); len(r.Newest) != 1 || r.Newest[0].Path != "b" || r.Newest[0].LiveID != 2 {
		t.Errorf("%+v", r)
	}
}
