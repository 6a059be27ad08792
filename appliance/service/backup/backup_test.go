package backup

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"syscall"
	"testing"

	"lunar/appliance/service/snapshot"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/wire/nbd"
)

func TestMarks(t *testing.T) {
	ranges := []coordinator.Change{{Range: layout.Range{Off: 10, Len: 5}}, {Range: layout.Range{Off: 20, Len: 10}}}
	for _, c := range []struct {
		off, end int64
		want     string
	}{
		{0, 40, "[{10 false} {5 true} {5 false} {10 true} {10 false}]"},
		{12, 22, "[{3 true} {5 false} {2 true}]"},
		{15, 20, "[{5 false}]"},
		{20, 30, "[{10 true}]"},
		{30, 31, "[{1 false}]"},
	} {
		var got []nbd.Mark
		marks(ranges, c.off, c.end, func(m nbd.Mark) bool { got = append(got, m); return true })
		if fmt.Sprint(got) != c.want {
			t.Errorf("%d to %d: %v, want %s", c.off, c.end, got, c.want)
		}
	}
	var got []nbd.Mark
	marks(nil, 0, 9, func(m nbd.Mark) bool { got = append(got, m); return true })
	if !reflect.DeepEqual(got, []nbd.Mark{{Len: 9}}) {
		t.Error(got)
	}
	n := 0
	marks(ranges, 0, 40, func(nbd.Mark) bool { n++; return n < 2 })
	if n != 2 {
		t.Errorf("%d after the end", n)
	}
}

// TestChangesByReading compares the reported changes with the image's content, for varied queries.
func TestChangesByReading(t *testing.T) {
	const size = 200 << 20
	content := make([]byte, size)
	r := rand.New(rand.NewPCG(1, 2))
	want := make([]bool, size/changeChunk)
	c := &changedRanges{read: func(_ context.Context, p []byte, off int64) error { copy(p, content[off:]); return nil }}
	c.all = []coordinator.Change{{Range: layout.Range{Off: changeChunk, Len: changeChunk}},
		{Range: layout.Range{Off: 1 << 20, Len: 150 << 20}, New: true},
		{Range: layout.Range{Off: 180 << 20, Len: 40 << 20}, New: true}}
	c.clip(size)
	want[1] = true
	for range 200 {
		at := r.IntN(150<<20) + 1<<20
		content[at], want[at/changeChunk] = 1, true
	}
	content[size-1], want[len(want)-1] = 1, true
	for off := int64(0); off < size; {
		n := min(size-off, int64(1+r.IntN(90))<<20)
		told, asked := int64(0), off
		if err := c.marks(t.Context(), off, n, func(m nbd.Mark) bool {
			for u := asked; u < asked+m.Len; u += changeChunk {
				if want[u/changeChunk] != m.Marked {
					t.Fatalf("unit at %d is marked: %t", u, m.Marked)
				}
			}
			asked += m.Len
			told += m.Len
			return true
		}); err != nil {
			t.Fatal(err)
		}
		if told == 0 || told > n || n <= maxScanBytes && told != n {
			t.Fatalf("%d of %d bytes at %d were told", told, n, off)
		}
		off += told
	}
	sum := int64(0)
	for _, w := range want {
		if w {
			sum += changeChunk
		}
	}
	if got := c.bytes(); got != sum {
		t.Errorf("%d bytes have changed, and not %d", got, sum)
	}
	c.all, c.read = []coordinator.Change{{Range: layout.Range{Len: size}, New: true}}, func(context.Context, []byte, int64) error {
		return syscall.EIO
	}
	if err := c.marks(t.Context(), 0, size, func(nbd.Mark) bool { return true }); !errors.Is(err, syscall.EIO) {
		t.Error(err)
	}
}

func TestNamesOfBackups(t *testing.T) {
	for name, ok := range map[string]bool{"monday": true, "backup-monday": true, "backup-01ab": true,
		"backup-01abcdef": false, "a/b": false} {
		if err := snapshot.CheckName(name); (err == nil) != ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}
