package querytimeout

import (
	"testing"
	"time"
)

func TestTimeoutIsOnlyExtended(t *testing.T) {
	extended := AtLeast(t.Context(), time.Minute)
	got := [...]time.Duration{Of(t.Context(), time.Second), Of(extended, time.Second), Of(extended, time.Hour)}
	if want := [...]time.Duration{time.Second, time.Minute, time.Hour}; got != want {
		t.Errorf("the timeouts are %v, want %v", got, want)
	}
}
