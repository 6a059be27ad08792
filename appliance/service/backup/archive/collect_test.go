package archive

import (
	"context"
	"errors"
	"testing"

	"lunar/appliance/service/backup/destination"
)

// keepingStore refuses all deletions.
type keepingStore struct {
	destination.Store
	refusal error
	tries   *int
}

func (s keepingStore) Delete(_ context.Context, entries []destination.Entry) error {
	if len(entries) == 0 {
		return nil
	}
	*s.tries++
	return s.refusal
}

func (m *modelImage) refuseDeletions(refusal error) (tries *int) {
	tries = new(int)
	m.wrap = func(s destination.Store) destination.Store { return keepingStore{s, refusal, tries} }
	return tries
}

func TestAppendOnlyDestination(t *testing.T) {
	m, forbidden := newModel(t, 1, block), errors.New("forbidden")
	tries := m.refuseDeletions(forbidden)
	for range 20 {
		must(t, m.run(keepAll, noCrash))
	}
	if *tries > 10 {
		t.Errorf("%d tries to delete, each of which takes restic 45 s", *tries)
	}
	if err := m.run(keepOne, noCrash); !errors.Is(err, forbidden) {
		t.Error("points have expired:", err)
	}
}

func TestLockIsReportedOnlyIfItLasts(t *testing.T) {
	m := newModel(t, 1, block)
	m.refuseDeletions(destination.ErrLocked)
	runs := 0
	for ; runs < 20 && m.run(keepOne, noCrash) == nil; runs++ {
	}
	if runs < 3 || runs > 8 {
		t.Errorf("%d runs were quiet", runs)
	}
	m.wrap = nil
	if must(t, m.run(keepOne, noCrash)); len(m.files("[^.]*")) != 3 {
		t.Errorf("left over: %q", m.files("*"))
	}
}
