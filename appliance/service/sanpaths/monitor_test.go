package sanpaths

import (
	"testing"

	"lunar/appliance/api"
)

func TestOnlyHealthyVolumesTakeTurns(t *testing.T) {
	whole := api.DiskPaths{Working: 2, Total: 2}
	for _, c := range []struct {
		volumes int
		last    api.DiskPaths
		want    int // counts in four rounds
	}{
		{8, whole, 4}, {9, whole, 2}, {32, whole, 1}, {128, whole, 1},
		{128, api.DiskPaths{}, 4}, {128, api.DiskPaths{Total: 1}, 4}, {128, api.DiskPaths{Working: 1, Total: 2}, 4},
	} {
		for index := range c.volumes {
			got := 0
			for round := range 4 {
				if isDue(round, index, c.volumes, c.last) {
					got++
				}
			}
			if got != c.want {
				t.Fatalf("%+v: volume %d was counted %d times", c, index, got)
			}
		}
	}
}
