package schedule

import (
	"errors"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/datapath/protocol"
)

func TestRefusedThickImageIsLeftOut(t *testing.T) {
	take := func(paths []string) error {
		if slices.Contains(paths, "thick2") {
			return operation.APIError(&protocol.NoReserveError{Path: "thick2", Err: errors.New("no space for thick")})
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
