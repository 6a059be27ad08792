package nbd

import (
	"testing"
	"time"

	"lunar/datapath/protocol"
)

// Whenever a change is sent and however late it arrives, within 15 minutes, its deadline is at most a
// tick early and never late.
func TestDeadlineInACookie(t *testing.T) {
	start := time.Now()
	for since := time.Duration(0); since < time.Hour; since += 7919 * time.Millisecond {
		for _, wait := range []time.Duration{time.Millisecond, 3 * time.Second, maxWait, time.Hour} {
			sent := start.Add(since)
			k := pendingCall{limit: protocol.Limit{Deadline: sent.Add(wait), Stated: protocol.StampOf(sent.Add(wait))}}
			if !k.stateDeadline(sent) {
				t.Fatalf("not sent with %v left", wait)
			}
			for _, delay := range []time.Duration{0, time.Second, time.Minute, 15 * time.Minute} {
				want := max(min(wait, maxWait)-delay, 0)
				left := max(statedDeadline(k.cookie, sent.Add(delay)).Sub(sent.Add(delay)), 0)
				if left > want || left < want-tick*time.Millisecond {
					t.Fatalf("sent at %v with %v left, it has %v after %v", since, wait, left, delay)
				}
			}
		}
	}
}
