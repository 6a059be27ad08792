package datapath

import (
	"bytes"
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

func TestSnapshotOfHardLinks(t *testing.T) {
	device := scratchDevice(t, filesystem.XFS, 400*mib).Path
	prepareFiles(t, device, "truncate -s 8M a other; ln a b; ln a c")
	n := start(t, device, 1)
	im := n.open("b")
	n.open("other")
	write(t, im, pattern(mib, 1), mib)
	if _, err := n.vol.Snapshot(ctx, "s", []string{"a", "b", "other", "c"}); err != nil {
		t.Fatal(err)
	}
	write(t, im, pattern(mib, 2), mib)
	for _, name := range []string{"a", "b", "c"} {
		copied := n.open(protocol.SnapshotPath("s", name))
		if copied.Size() != 8*mib || !bytes.Equal(read(t, copied, mib, mib), pattern(mib, 1)) {
			t.Errorf("the snapshot of %s has other content", name)
		}
	}
}
