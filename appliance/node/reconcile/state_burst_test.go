package reconcile

import (
	"fmt"
	"testing"
	"time"
)

func TestBurstOfChangesIsSummarized(t *testing.T) {
	var b stateBurst
	now := time.Now()
	for i := range 32 {
		now = now.Add(time.Second)
		if b.admit(now, fmt.Sprintf("V%02d", i), "Direct") != (i < burstVolumes) || b.finish(now) != "" {
			t.Fatalf("change %d", i)
		}
	}
	if !b.admit(now, "V00", "Paused") || b.admit(now, "V31", "Paused") {
		t.Error("a volume's second change is not treated like its first")
	}
	now = now.Add(burstQuiet)
	const want = "Direct: V04, V05, V06, V07, V08, V09, V10, V11 and 19 more; Paused: V31"
	if got := b.finish(now); got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if b.finish(now) != "" || !b.admit(now, "V31", "Direct") {
		t.Error("the burst has not ended")
	}
	for end := now.Add(burstLimit); b.finish(now) == ""; now = now.Add(time.Second) {
		b.admit(now, now.String(), "Direct")
		if now.After(end) {
			t.Fatal("an endless burst is never summarized")
		}
	}
}
