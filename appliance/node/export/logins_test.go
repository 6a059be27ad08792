package export

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/iscsi"
	"lunar/iscsi/pdu"
)

// Failed logins cannot flood the operation log.
func TestLoginEventsAreBounded(t *testing.T) {
	var events []records.Event
	now := time.Now()
	l := loginReporter{now: func() time.Time { return now }, record: func(e records.Event) { events = append(events, e) }}
	for i := range 1000 {
		l.refused(iscsi.RefusedLogin{
			Initiator: fmt.Sprintf("iqn.x:%d\n", i), Target: "iqn.t", Remote: "[::1]:5", Status: pdu.LoginForbidden,
		})
		l.replaced(iscsi.ReplacedSession{Initiator: fmt.Sprint(i), Old: "a", New: "b"})
	}
	if len(events) != maxLoginEvents || strings.Contains(events[0].Text, "\n") {
		t.Errorf("%d events, the first %q", len(events), events[0].Text)
	}
	now = now.Add(loginWindow)
	l.refused(iscsi.RefusedLogin{Initiator: "iqn.x:1", Status: pdu.LoginAuthFailure})
	l.replaced(iscsi.ReplacedSession{Initiator: "x"})
	if len(events) != maxLoginEvents+1 || len(l.replacements) != 1 {
		t.Errorf("after a pause: %d events, %d initiators", len(events), len(l.replacements))
	}
}
