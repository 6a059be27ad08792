package datapath

import (
	"bytes"
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A flush through another node, or through the same one after a restart, reaches only the device. So
// an unmap has to outlive the coordinator by itself, as a write does, whoever was a member when the
// term began.
func TestUnmapOutlivesItsCoordinator(t *testing.T) {
	forEachFileSystem(t, func(t *testing.T, fs filesystem.Type) {
		device := scratchDevice(t, fs, 400*mib).Path
		n := start(t, device, 1, overTheWire)
		if err := n.vol.Create(ctx, "a.img", protocol.CreateOptions{Size: 8 * mib}); err != nil {
			t.Fatal(err)
		}
		other := n.openAsNeighbour("a.img")
		other.write(pattern(mib, 1), 0)
		if err := n.coord.Unmap(ctx, other.call, []layout.Range{{Len: 64 << 10}}); err != nil {
			t.Fatal(err)
		}
		if err := n.coord.Shutdown(); err != nil {
			t.Fatal(err)
		}
		other.close()
		n.stopAfterPowerFailure()
		if got := read(t, start(t, device, 2).open("a.img"), 0, 64<<10); !bytes.Equal(got, make([]byte, 64<<10)) {
			t.Error("the unmapped data is back")
		}
	})
}
