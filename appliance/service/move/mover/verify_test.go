package mover

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/layout"
)

// sectorMaps says which sectors have data in a source and in its copy.
type sectorMaps struct{ source, copied []bool }

// newSectorMaps returns a complete copy with more holes than one query takes in each section.
func newSectorMaps() *sectorMaps {
	const sectors = 3 * holesPerQuery * checkSections
	m := &sectorMaps{source: make([]bool, sectors), copied: make([]bool, sectors)}
	for i := 0; i < len(m.source); i += 2 {
		m.source[i], m.copied[i] = true, true
	}
	return m
}

func (m *sectorMaps) check() holeCheck {
	return holeCheck{
		name: "the image", size: int64(len(m.source)) * layout.Sector,
		mapped: func(_ context.Context, off int64) (bool, int64, error) {
			return m.copied[off/layout.Sector], layout.Sector, nil
		},
		findData: func(_ context.Context, ranges []layout.Range) (found []layout.Range, err error) {
			for _, r := range ranges {
				if m.source[r.Off/layout.Sector] {
					found = append(found, r)
				}
			}
			return found, nil
		},
	}
}

func TestVerifyFindsAMissingSector(t *testing.T) {
	if err := newSectorMaps().check().verifyStatic(t.Context()); err != nil {
		t.Errorf("a complete copy: %v", err)
	}
	for _, sector := range []int{0, 2*holesPerQuery - 2, 3*holesPerQuery - 2} {
		m := newSectorMaps()
		m.copied[sector] = false
		if err := m.check().verifyStatic(t.Context()); !errors.Is(err, errIncompleteCopy) {
			t.Errorf("a copy without sector %d: %v", sector, err)
		}
	}
}

func TestVerifyChecksEachSectorOnce(t *testing.T) {
	for size := int64(0); size < 3*checkSections*layout.Sector; size += 17 {
		sectors := int(layout.Sectors(size) / layout.Sector)
		m := sectorMaps{source: slices.Repeat([]bool{true}, sectors), copied: make([]bool, sectors)}
		var want []layout.Range
		for off := int64(0); off < size; off += layout.Sector {
			want = append(want, layout.Range{Off: off, Len: layout.Sector})
		}
		check := m.check()
		check.size = size
		if got, err := check.missingIn(t.Context(), []layout.Range{{Len: size}}); err != nil || !slices.Equal(got, want) {
			t.Fatalf("an empty copy of %d bytes lacks %v: %v", size, got, err)
		}
	}
}

func TestVerifyFailsWithoutAnAnswer(t *testing.T) {
	failure := errors.New("no answer")
	silentCopy, silentSource := newSectorMaps().check(), newSectorMaps().check()
	silentCopy.mapped = func(context.Context, int64) (bool, int64, error) { return true, layout.Sector, failure }
	silentSource.findData = func(context.Context, []layout.Range) ([]layout.Range, error) { return nil, failure }
	for _, c := range []holeCheck{silentCopy, silentSource} {
		if err := c.verifyLive(t.Context(), func() error { return nil }); !errors.Is(err, failure) {
			t.Errorf("got %v", err)
		}
	}
}

// The copy is always one write behind, and the disk holds the first write back for 40 s.
func TestVerifyEndsWhileHostsWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, began, next := newSectorMaps(), time.Now(), 3
		m.source[1] = true
		err := m.check().verifyLive(t.Context(), func() error {
			copy(m.copied[2:], m.source[2:])
			m.copied[1] = time.Since(began) > 40*time.Second
			m.source[next] = true
			next += 2
			return nil
		})
		if err != nil || !m.copied[1] {
			t.Errorf("ended with %v; the held write is copied: %t", err, m.copied[1])
		}
	})
}

func TestVerifyGivesUpOnDataThatNeverArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newSectorMaps()
		m.copied[2] = false
		err := m.check().verifyLive(t.Context(), func() error { return nil })
		if !errors.Is(err, errIncompleteCopy) || !strings.Contains(err.Error(), "offset 1024") {
			t.Errorf("got %v", err)
		}
	})
}
