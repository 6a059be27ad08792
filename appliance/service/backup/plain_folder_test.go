package backup

import (
	"strings"
	"testing"
)

func TestWayToReadFitsTheDestination(t *testing.T) {
	for from, want := range map[string]string{"/mnt/b": "the folder itself", "rclone:s3:b": "into /DIR/V-1 "} {
		if got := wayToRead(from, "V-1"); !strings.Contains(got, want) {
			t.Errorf("%s: %s", from, got)
		}
	}
}
