package backup

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// An invalid request is refused before the cluster is consulted. The service has no peers, so consulting them panics.
func TestRestoreInPlaceValidatesFirst(t *testing.T) {
	for name, request := range map[string]api.RestoreBackup{
		"name":      {Image: "Volume1"},
		"bandwidth": {Image: "Volume1/a.img", Bandwidth: -1},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := new(Service).RestoreInPlace(t.Context(), api.RestoreInPlace{RestoreBackup: request})
			apitest.WantRefusal(t, err, api.Invalid)
		})
	}
}
