package schedule

import (
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/protocol"
)

func TestRefusedThickImageIsLeftOut(t *testing.T) {
	take := func(paths []string) error {
		if slices.Contains(paths, "thick2") {
			return api.Errorf(api.Full, "no space %s", protocol.NoReserveFor("thick2"))
		}
		return nil
	}
	rest, err := withoutRefused([]string{"thick", "thick2", "thin"}, take)
	if err != nil || !slices.Equal(rest, []string{"thick", "thin"}) {
		t.Errorf("took %v: %v", rest, err)
	}
	if _, err := withoutRefused([]string{"thick2"}, take); api.CodeOf(err) != api.Full {
		t.Errorf("with nothing else to take: %v", err)
	}
}
