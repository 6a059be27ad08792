package wire

import (
	"testing"
	"time"

	"lunar/datapath/protocol"
)

// The node blocks a range from the first try of a recall on, whatever becomes of later tries.
func TestGrantEndsARecallWhoseRepetitionWasNotSent(t *testing.T) {
	o := newOutbox(1 << 20)
	o.add(1, protocol.Grant{Generation: 1})
	o.next()
	r := protocol.Recall{Number: 7, Range: protocol.Everywhere}
	first := o.recall(1, r, time.Time{})
	o.next()
	o.cancel(first)
	o.cancel(o.recall(1, r, time.Time{}))
	o.publish(1, protocol.Grant{Generation: 2, Ends: r.Number})
	if e := o.next(); e == nil || e.grants == nil || e.grants.last.Ends != r.Number {
		t.Errorf("sent %+v", e)
	}
}
