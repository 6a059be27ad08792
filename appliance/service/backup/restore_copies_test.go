package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/setup"
)

const otherNAA = "60000000000000000000000000000002"

// An older release saved the disk. Another disk had its path for a while, and the last point has no copy of either.
func TestRestoreFindsIdentityInTheSetup(t *testing.T) {
	f := newDiskFolders(t, "")
	f.keep, f.unidentified = 9, true
	f.write("V", &setup.Description{Version: 1, Images: []setup.Image{imageOf("a1")}})
	f.unidentified = false
	f.write("V", &setup.Description{Version: 1, Images: []setup.Image{{Path: "a", ID: 2, NAA: otherNAA, Serial: "2"}}})
	f.write("V", &setup.Description{Version: 1})

	f.check(archive.WithVolumePoint(t.Context(), f.store, "V", "", "", func(p *archive.VolumePoint) error {
		r := &volumeRestore{order: api.RestoreVolume{Volume: "V", ImagesOnly: true}, point: p,
			setup: &setup.Description{Images: []setup.Image{imageOf("a3")}}}
		f.check(r.chooseCopies(t.Context(), p.Name))
		if len(r.copies) != 1 || r.copies[0].LiveID != 1 {
			t.Errorf("%+v", r.result)
		}
		return nil
	}))
}

func TestRestoreSkipsDamagedCopyOfAnotherDisk(t *testing.T) {
	f := newDiskFolders(t, "")
	f.keep = 9
	f.write("V", &setup.Description{Version: 1, Images: []setup.Image{{Path: "a", ID: 2, NAA: otherNAA, Serial: "2"}}})
	files, err := filepath.Glob(f.dir + "/V-*/*.qcow2")
	f.check(err)
	f.write("V", &setup.Description{Version: 1, Images: []setup.Image{imageOf("b4")}})
	f.check(os.Remove(files[0]))

	f.check(archive.WithVolumePoint(t.Context(), f.store, "V", "", "", func(p *archive.VolumePoint) error {
		r := &volumeRestore{order: api.RestoreVolume{Volume: "V", ImagesOnly: true}, point: p,
			setup: &setup.Description{Images: []setup.Image{imageOf("a3")}}}
		f.check(r.chooseCopies(t.Context(), p.Name))
		if len(r.copies) != 1 || !strings.Contains(fmt.Sprint(r.result.Warnings), "a is skipped") {
			t.Errorf("%+v", r.result)
		}
		return nil
	}))
}

func TestRestoreSkipsAnotherDiskWithoutItsSetup(t *testing.T) {
	r := &volumeRestore{earlier: map[string]map[string]setup.Image{"unreadable": {}}}
	wanted := imageOf("a3")
	other := &archive.Copy{Image: archive.Image{Path: "a", LiveID: 2, NAA: otherNAA}, Point: "unreadable"}
	c, err := r.identify(t.Context(), &wanted, other)
	if c != nil || err != nil || !strings.Contains(fmt.Sprint(r.result.Warnings), "another disk, naa."+otherNAA) {
		t.Errorf("%+v, %v, %q", c, err, r.result.Warnings)
	}
}
