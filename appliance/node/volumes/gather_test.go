package volumes

import (
	"context"
	"maps"
	"testing"
	"testing/synctest"
	"time"
)

func TestGatherOmitsAVolumeThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := []*Volume{{ID: "hangs"}, {ID: "a"}, {ID: "bb"}}
		got := Gather(t.Context(), all, time.Second, func(_ context.Context, v *Volume) int {
			if v.ID == "hangs" {
				<-t.Context().Done()
			}
			return len(v.ID)
		})
		if !maps.Equal(got, map[string]int{"a": 1, "bb": 2}) {
			t.Error(got)
		}
	})
}
