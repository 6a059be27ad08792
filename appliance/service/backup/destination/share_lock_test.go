package destination

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestShareHasOneWriterWithoutFlock(t *testing.T) {
	connect := func(at string) *folderStore {
		s, err := openFolder(t.Context(), at, time.Minute)
		must(t, err)
		s.share = &Connection{Type: api.DestinationNFS, Close: func() {}}
		t.Cleanup(s.Close)
		return s
	}
	export := t.TempDir()
	first := connect(export)
	must(t, first.Claim(t.Context(), "volume"))
	for f := range first.files {
		must(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
	}
	apitest.WantRefusal(t, connect(export).Claim(t.Context(), "volume"), api.Busy, "another backup")
	must(t, connect(t.TempDir()).Claim(t.Context(), "volume"))
	first.Close()
	must(t, connect(export).Claim(t.Context(), "volume"))
}
