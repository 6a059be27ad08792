package loopdev

import (
	"os"
	"testing"
)

// OwnKernelEnv is set for programs that run in a dedicated virtual machine
// (appliance/test/guest/beneath).
const OwnKernelEnv = "LUNAR_OWN_KERNEL"

// OwnKernel reports whether this process may write to a device beneath its mounted file system, as
// test nodes that share a kernel do. If not, it must neither do so nor probe whether the kernel
// would refuse.
func OwnKernel() bool { return os.Getenv(OwnKernelEnv) != "" }

// NeedsDirect skips a test unless OwnKernel is true, as under `make direct`. It is for tests that
// mount one disk twice or write beneath a mount, or would do so if the fencing under test failed,
// and for tests that need the oldest supported kernel.
// Call it as a top-level statement of the test function, where the test runner looks for it.
func NeedsDirect(t testing.TB) {
	t.Helper()
	if !OwnKernel() {
		t.Skip("it writes beneath a mount of the same kernel: make direct runs this test")
	}
}
