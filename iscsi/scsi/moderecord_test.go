package scsi

import (
	"bytes"
	"fmt"
	"testing"
)

// Releases before 0.8 stored TAS 0 although no host had chosen it.
func TestStoredTAS(t *testing.T) {
	const older = `{"version":2,"after":%d,"modes":{"writeCache":true}}`
	x := newResetCluster(t, 2)
	near, far := x.servers[0], x.servers[1]
	for range 3 {
		x.save(fmt.Appendf(nil, older, x.saved.Revision), func() {})
		x.settle()
		near.startReserveOut(near.nexus, actionRegisterIgnore, 0, 0, keyA)
		x.settle()
		if got := far.pending(far.nexus); got != nil || !far.target.TaskAbortedStatus(0) {
			t.Fatalf("unit attentions %04X, TAS %v", got, far.target.TaskAbortedStatus(0))
		}
		near.pending(near.nexus)
	}
	list := controlPage(0, 0, 0)
	near.start(near.nexus, 0, Simple, 1, cdb(0x15, 0x10, 0, 0, byte(len(list))), list, 0)
	x.settle()
	if far.target.TaskAbortedStatus(0) || !bytes.Contains(x.saved.Record, []byte(`"silentAborts":true`)) {
		t.Errorf("a host's choice of TAS 0 is lost in %s", x.saved.Record)
	}
}
