package operation

import (
	"errors"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/coordinator"
	"lunar/datapath/device"
)

// A volume's LUN may read as empty, or as another disk, while the SAN is at fault.
func TestVolumeWithoutFileSystemGetsNoAdviceToFormat(t *testing.T) {
	for _, err := range []error{coordinator.ErrNoVolume, errors.Join(coordinator.ErrNoVolume, device.ErrNotEmpty)} {
		if e, _ := errors.AsType[*api.Error](APIError(err)); e.Code != api.Refused || strings.Contains(e.Hint, "format") {
			t.Errorf("%+v", e)
		}
	}
}
