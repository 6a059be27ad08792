package console

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestRTCTime(t *testing.T) {
	got := *rtcTime(time.Date(2027, time.January, 1, 0, 4, 5, 0, time.FixedZone("", 3600)))
	want := unix.RTCTime{Year: 126, Mon: 11, Mday: 31, Wday: 4, Hour: 23, Min: 4, Sec: 5}
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
