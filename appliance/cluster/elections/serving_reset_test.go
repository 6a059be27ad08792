package elections

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

// A reset waits for each node's acknowledgement, and for the deadline of a node whose session has ended.
func TestResetWaitsForNodes(t *testing.T) {
	t.Parallel()
	const naa, revision = "60", 9
	ctx, db := t.Context(), startDatabase(t)
	own, _ := startSession(t, asNode(db, "n2"), MaxTTL)
	c := asNode(db, "n2").Coordinators(own)
	expect := func(when string, grace time.Duration, want string) {
		t.Helper()
		err := c.checkReset(ctx, naa, revision, []string{"n1"}, grace)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", when, err, want)
		}
	}
	other, _ := startSession(t, db, MaxTTL)
	other.closeLimit = MaxTTL
	expect("n1 does not serve the unit", 0, "")
	must(t, other.AckReservations(ctx, naa, revision-1))
	expect("n1 is behind", 0, "n1 has not acknowledged")
	must(t, other.AckReservations(ctx, naa, revision))
	must(t, own.AckReservations(ctx, naa, revision-1))
	expect("this node is behind", 0, "n2 has not acknowledged")
	must(t, own.AckReservations(ctx, naa, revision))
	must(t, c.AwaitReset(ctx, naa, revision, []string{"n1"}, 0))

	other.Close()
	expect("n1's session has ended early", 0, "may still write")
	expect("n1's deadline has passed", -2*MaxTTL, "")
	limited, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	if err := c.AwaitReset(limited, naa, revision, []string{"n1"}, 0); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the wait for n1 ends with %v", err)
	}

	other, _ = startSession(t, db, MaxTTL)
	other.closeLimit = MaxTTL
	expect("n1 is back, and has not loaded the record", 0, "may still write")
	other.Leave()
	expect("n1 has left in order", time.Hour, "")
}
