package setup

import (
	"context"
	"errors"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/datapath/protocol"
)

// failingIdentities cannot read the identity of bad.img.
type failingIdentities struct{ export.SetupAccess }

func (failingIdentities) StoredDiskID(_ context.Context, _, path string) (records.DiskID, error) {
	if path == "bad.img" {
		return records.DiskID{}, errors.New("input/output error")
	}
	return records.NewDiskID(), nil
}

func TestUnreadIdentityHidesNoImage(t *testing.T) {
	svc := NewService(Deps{Targets: failingIdentities{}})
	files := []protocol.Stat{{Path: "bad.img", ID: 1}, {Path: "good.img", ID: 2}}
	all, err := svc.describeImages(t.Context(), "V", files, nil, imageChoice{partial: true})
	if err == nil || len(all) != 2 || !all[0].IdentityUnread || all[0].ID != 1 || all[1].NAA == "" {
		t.Errorf("%+v, %v", all, err)
	}
}
