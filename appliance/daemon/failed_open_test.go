package daemon

import (
	"errors"
	"regexp"
	"testing"

	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/store"
)

func TestAdviceWithoutQuorumBeginsWithWaiting(t *testing.T) {
	const waits = `^[^;]*; this node waits for the other nodes and retries automatically[^;]*; `
	const leave = `only if the cluster has evicted this node, .lunarctl cluster leave --force`
	for _, tt := range []struct {
		cause        error
		change, want string
	}{
		{store.ErrUnavailable, "", waits + leave},
		{store.ErrUnavailable, "new addresses", waits + "new addresses; " + leave},
		{members.ErrAddress, "new addresses", `^[^;]*; new addresses$`},
		{store.ErrDamaged, "new addresses", "^" + regexp.QuoteMeta(store.ErrDamaged.Error()) + "$"},
	} {
		err := explainFailedOpen(tt.cause, func() string { return tt.change })
		if !errors.Is(err, tt.cause) || !regexp.MustCompile(tt.want).MatchString(err.Error()) {
			t.Errorf("%q does not match %q", err, tt.want)
		}
	}
}
