package archive

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"lunar/appliance/service/backup/qcow2"
)

// withWriter opens the folder for the time of a call.
func (m *modelImage) withWriter(use func(*Writer)) {
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(m.t.Context(), s, volumeID, "V", false)
	must(m.t, err)
	use(w)
}

// The merge that follows the deletion of all older points is what finds the last one dead.
func TestDeletionIsUndoneByDamage(t *testing.T) {
	for name, rotten := range map[string]func(*modelImage) string{
		"same chain":  func(m *modelImage) string { return m.addPoints(2)[1] },
		"older chain": func(m *modelImage) string { full := m.addTwoChains(); m.addPoints(1); return full },
	} {
		m := newModel(t, 1, 64*block)
		m.damage(rotten(m))
		names := m.pointNames()
		m.withWriter(func(w *Writer) {
			if _, err := w.Clean(t.Context(), Cleanup{Points: names[:len(names)-1]}); !errors.Is(err, qcow2.ErrDamaged) {
				t.Fatalf("%s: %v", name, err)
			}
			if _, err := m.restore(w.store, names[len(names)/2-1]); err != nil {
				t.Errorf("%s: no good copy is left: %v", name, err)
			}
		})
	}
}

func TestUnlistedCopyMayBeTheLastGoodOne(t *testing.T) {
	m := newModel(t, 1, 0)
	m.addPoint(keepAll, nil, "a1")
	must(t, os.Remove(m.files("a@*")[0]))
	m.withWriter(func(w *Writer) {
		if r := w.Plan(Cleanup{}); !slices.Equal(r.LastGood, []string{"a"}) {
			t.Errorf("%+v", r)
		}
	})
}

// a was renamed and got no copy since, and a new image has its name.
func TestImageLivesOnUnderAnotherName(t *testing.T) {
	m := newModel(t, 1, 0)
	m.addPoint(keepAll, nil, "a1")
	m.addPoint(keepAll, nil, "a2")
	first := m.pointNames()[:1]
	m.withWriter(func(w *Writer) {
		for _, lives := range []bool{true, false} {
			w.MayLive = func(id uint64) bool { return lives || id == 2 }
			deletion, prune := w.Plan(Cleanup{Points: first}), w.Plan(Cleanup{Keep: &keepOne, Zone: time.UTC})
			if len(deletion.LastGood) == 1 != lives || len(prune.Spared) == 1 != lives {
				t.Errorf("it lives: %t; %+v, %+v", lives, deletion, prune)
			}
		}
	})
}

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
