package compare

import (
	"context"
	"errors"
	"slices"
	"testing"

	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/internal/memory"
)

// Joined ranges would turn holes into data, which fills the destination of a copy.
func TestMapOfManyRangesIsExact(t *testing.T) {
	const ranges = 1<<19 + 1000
	m, err := mapOfSieve(ranges)
	if err != nil || len(m.Data) != ranges || slices.ContainsFunc(m.Data, func(c Change) bool {
		return c.Len != 4096
	}) {
		t.Errorf("%d ranges, %v", len(m.Data), err)
	}
}

func TestOnlyALargeComparisonWaitsForMemory(t *testing.T) {
	const small = memory.Unreserved / bytesPerRange
	cr := &Comparer{term: term.New(nil, nil, nil, term.Options{})}
	compare := func(ranges int64) error {
		return cr.withMemory(t.Context(), func(r *memory.Reservation) error {
			_, err := mapCursors(t.Context(), sieve(ranges), nil, comparison{memory: r}, rangesLimit())
			return err
		})
	}
	cr.term.End() // which ends every wait
	err := memory.Jobs().Run(t.Context(), func(other *memory.Reservation) error {
		if err := other.Grow(memory.Jobs().Size()); err != nil {
			return err
		}
		if err := compare(small + 1); !errors.Is(err, term.ErrEnded) {
			t.Errorf("a large comparison without free memory: %v", err)
		}
		return compare(small)
	})
	if err != nil {
		t.Errorf("a small comparison: %v", err)
	}
	if err := compare(small + 1); err != nil {
		t.Errorf("a large comparison with free memory: %v", err)
	}
}

func TestBaseIsUnusableOnlyAtTheSecondReadError(t *testing.T) {
	cr := &Comparer{term: term.New(nil, nil, nil, term.Options{})}
	lasting := context.DeadlineExceeded // for which the term does not probe its device
	unreadable := filesystem.AsReadError(lasting)
	for name, c := range map[string]struct {
		opens    []error
		unusable bool
	}{
		"one read error":  {[]error{unreadable, nil}, false},
		"two read errors": {[]error{unreadable, unreadable}, true},
		"another error":   {[]error{lasting}, true},
	} {
		opens := 0
		_, err := cr.compareVersions(t.Context(), comparison{
			base: func(context.Context) (*versionCursor, error) {
				opens++
				return sieve(1), c.opens[opens-1]
			},
			file: func(context.Context) (*versionCursor, error) { return nil, term.ErrClosed },
		})
		if opens != len(c.opens) || errors.Is(err, ErrUnusableBase) != c.unusable {
			t.Errorf("%s: %d attempts: %v", name, opens, err)
		}
	}
}

// mapOfSieve maps a version whose window has n separate blocks of data.
func mapOfSieve(n int64) (m SnapshotMap, err error) {
	err = memory.Jobs().Run(context.Background(), func(r *memory.Reservation) (err error) {
		m, err = mapCursors(context.Background(), sieve(n), nil, comparison{memory: r}, rangesLimit())
		return err
	})
	return m, err
}

func sieve(n int64) *versionCursor {
	file := &versionCursor{size: n * 8192}
	for off := int64(0); off < file.size; off += 8192 {
		file.window = append(file.window, layout.Extent{FileOff: off, Len: 4096, State: layout.Shared},
			layout.Extent{FileOff: off + 4096, Len: 4096, State: layout.Hole})
	}
	return file
}
