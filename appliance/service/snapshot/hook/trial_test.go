package hook

import (
	"strings"
	"testing"

	"lunar/internal/eventually"
)

func TestTry(t *testing.T) {
	for _, status := range []int{0, 3} {
		p := newHookFixture(t)
		before := map[int]string{0: "echo paused", 3: "echo paused; exit 3"}[status]
		got, err := Try(t.Context(), p.dir, Spec{Before: before, After: "echo $LUNAR_RESULT", Limit: eventually.Limit}, job)
		if err != nil {
			t.Fatal(err)
		}
		if b := got.Before; *b.Status != status || b.Output != "paused" || strings.Contains(b.Failure, "status 3") != (status == 3) {
			t.Errorf("before: %+v", b)
		}
		if a := got.After; *a.Status != 0 || a.Output != resultFailed || a.Failure != "" || got.Late != "" {
			t.Errorf("after: %+v", got)
		}
		p.expectNoRecords()
	}
}
