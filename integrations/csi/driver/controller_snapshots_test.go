package driver

import (
	"net/http"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

func TestOnlyAnIntactSnapshotIsReady(t *testing.T) {
	const id = "A/k8s/a.img"
	for _, c := range []struct {
		state api.ImageSnapshot
		want  codes.Code
	}{
		{api.ImageSnapshot{}, codes.OK},
		{api.ImageSnapshot{Unfinished: true}, codes.Unavailable},
		{api.ImageSnapshot{Unreadable: true}, codes.Unavailable},
		{api.ImageSnapshot{Damaged: "a layer is missing"}, codes.Internal},
	} {
		c.state.Name = storedName("s")
		controller := controllerAt(t, api.Features(), func(r *http.Request) any {
			switch {
			case r.URL.Path == "/v1/volumes":
				return []api.Volume{{Name: "A"}}
			case strings.HasSuffix(r.URL.Path, "/snapshots"):
				return []api.ImageSnapshot{c.state}
			}
			return nil
		})
		_, err := controller.CreateSnapshot(t.Context(), &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: "s"})
		if status.Code(toStatus(err)) != c.want {
			t.Errorf("%+v: %v, want %v", c.state, err, c.want)
		}
		list, err := controller.ListSnapshots(t.Context(), &csi.ListSnapshotsRequest{SourceVolumeId: id})
		if all := list.GetEntries(); len(all) != 1 || all[0].GetSnapshot().GetReadyToUse() != (c.want == codes.OK) {
			t.Errorf("%+v is listed as %v: %v", c.state, all, err)
		}
	}
}
