package images

import (
	"errors"
	"strings"
	"testing"

	"lunar/datapath/protocol"
)

func TestFailedShrinkTellsWhatIsLeft(t *testing.T) {
	const before = 2 << 30
	cause := errors.New("failed")
	for _, c := range []struct {
		now     int64
		statErr error
		want    string
	}{
		{before, nil, "failed"},
		{1 << 30, nil, "truncated to 1GiB: repeat the command"},
		{0, errors.New("no coordinator"), "may be partially truncated: see `lunarctl image show IMAGE`"},
	} {
		err := explainFailedShrink(cause, before, protocol.Stat{Size: c.now}, c.statErr)
		if !errors.Is(err, cause) || !strings.HasSuffix(err.Error(), c.want) {
			t.Errorf("%q does not end with %q", err, c.want)
		}
	}
}
