package volumes

import (
	"testing"
	"time"
)

// A stuck lock fails the watchdog's liveness check.
func TestResponsive(t *testing.T) {
	tbl := new(Table)
	if !tbl.Responsive(t.Context(), time.Second) {
		t.Error("nobody has the lock")
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	if tbl.Responsive(t.Context(), 30*time.Millisecond) {
		t.Error("the lock is held")
	}
}
