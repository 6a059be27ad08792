package setup

import (
	"errors"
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
