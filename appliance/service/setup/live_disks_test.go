package setup

import (
	"errors"
	"slices"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
)

func TestUnreadIdentityHidesNoImage(t *testing.T) {
	read := func(path string) (records.DiskID, error) {
		if path == "bad.img" {
			return records.DiskID{}, errors.New("input/output error")
		}
		return records.NewDiskID(), nil
	}
	files := []protocol.Stat{{Path: "bad.img", ID: 1}, {Path: "good.img", ID: 2}}
	all, err := describeImages(files, nil, imageChoice{read: read, partial: true})
	if err == nil || len(all) != 2 || !all[0].IdentityUnread || all[0].ID != 1 || all[1].NAA == "" {
		t.Errorf("%+v, %v", all, err)
	}
}

func TestLocateDepartedDisks(t *testing.T) {
	on := func(volume string) LiveDisk {
		return LiveDisk{Image: Image{Path: "db", NAA: "1"}, VolumeID: volume, Volume: volume}
	}
	describe := func(d *LiveDisk) DepartedDisk {
		return DepartedDisk{NAA: d.NAA, Now: d.Name(), Unproven: d.Volume == "trial"}
	}
	for name, c := range map[string]struct {
		scans [][]LiveDisk
		want  []DepartedDisk
	}{
		"moved":                   {[][]LiveDisk{{on("W")}}, []DepartedDisk{{NAA: "1", Now: "W/db"}}},
		"renamed during the scan": {[][]LiveDisk{nil, {on("W")}}, []DepartedDisk{{NAA: "1", Now: "W/db"}}},
		"beside a trial restore":  {[][]LiveDisk{{on("trial"), on("W")}}, []DepartedDisk{{NAA: "1", Now: "W/db"}}},
		"only a trial restore":    {[][]LiveDisk{{on("trial")}}, []DepartedDisk{{NAA: "1", Now: "trial/db", Unproven: true}}},
		"back on its volume":      {[][]LiveDisk{{on("trial"), on("V")}}, nil},
		"deleted":                 {[][]LiveDisk{nil, nil}, nil},
	} {
		var d Description
		scans := 0
		err := d.locate("V", map[string]bool{"1": true}, describe, func() ([]LiveDisk, []string, error) {
			scans++
			return c.scans[scans-1], nil, nil
		})
		if err != nil || scans != len(c.scans) || !slices.Equal(d.Departed, c.want) || d.Unlocated != nil {
			t.Errorf("%s: after %d scans: %+v, %v", name, scans, d, err)
		}
	}
}

func TestPartlyReadVolumeWasNotOffline(t *testing.T) {
	var d Description
	err := d.locate("V", map[string]bool{"1": true}, nil, func() ([]LiveDisk, []string, error) {
		return []LiveDisk{
			{Image: Image{ID: 1, IdentityUnread: true}, Volume: "partly"},
			{Image: Image{NAA: "2"}, Volume: "offline", Mapped: true}, // known from its LUN alone
			{Image: Image{ID: 1, NAA: "3"}, Volume: "read"},
		}, []string{"offline", "partly"}, nil
	})
	if err != nil || !d.WasOffline("offline") || d.WasOffline("partly") || d.WasOffline("read") {
		t.Errorf("%+v, %v", d, err)
	}
}
