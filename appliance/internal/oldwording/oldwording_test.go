package oldwording

import (
	"testing"

	"lunar/appliance/api"
)

func TestRefusalsOfThePreviousRelease(t *testing.T) {
	for _, c := range []struct {
		given   api.Error
		reason  api.ErrorReason
		subject string
	}{
		{api.Error{Code: api.Exists, Message: "/dev/sdb is volume V 1 already (naa.1)"}, api.AlreadyVolume, "V 1"},
		{api.Error{Code: api.Exists, Message: "there is a volume V already, on LUN w"}, "", ""},
		{api.Error{Message: "it has no such replica, or has it with a site of another name"}, api.ReplicaUnknown, ""},
		{api.Error{Hint: "--force deletes it anyway, and that data is lost"}, api.NeedsForce, ""},
		{api.Error{Hint: "repeat the command with --take-over"}, api.NeedsTakeOver, ""},
		{api.Error{Hint: "first run: lunarctl site remove b --force"}, "", ""},
		{api.Error{Hint: "use --force", Reason: "later"}, "later", ""},
	} {
		if CompleteError(&c.given); c.given.Reason != c.reason || c.given.Subject != c.subject {
			t.Errorf("%+v, want %q and %q", c.given, c.reason, c.subject)
		}
	}
}
