package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// At queue depth 1 another node's I/O does not pass through a Carrier.
func TestBlockingIOOfAnotherNodeAsksForAGrant(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	for name, io := range map[string]func(call protocol.Call) error{
		"read":  func(call protocol.Call) error { return v.Read(ctx, call, make([]byte, 4096), 0) },
		"write": func(call protocol.Call) error { return v.Write(ctx, call, pattern(4096, 2), 0, false) },
	} {
		t.Run(name, func(t *testing.T) {
			o := v.image(t, name, mib)
			o.write(t, pattern(4096, 1), 0)
			call := o.call
			call.Once.Node = "n1"
			eventually.True(t, "a grant", func() bool {
				err := io(call)
				if errors.Is(err, protocol.ErrUnsent) { // it has waited on a busy machine
					return false
				}
				if err != nil {
					t.Fatal(err)
				}
				e, _ := o.layout().At(0)
				return e.State == layout.Written
			})
		})
	}
}
