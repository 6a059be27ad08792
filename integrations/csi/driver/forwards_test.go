package driver

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// The image has moved from A to B.
func TestDeleteOfAMovedVolume(t *testing.T) {
	const id = "A/k8s/a.img"
	missing := api.Errorf(api.NotFound, "missing")
	for _, c := range []struct {
		name      string
		atOldName any
		want      codes.Code
	}{
		{"its old name is vacant", missing, codes.OK},
		{"the token is only for B", api.Errorf(api.Forbidden, "no"), codes.OK},
		{"another has its old name", api.Image{}, codes.FailedPrecondition},
		{"A does not tell", api.Errorf(api.Failed, "I/O error"), codes.Unavailable},
	} {
		var deleted atomic.Bool
		controller := controllerAt(t, api.Features(), func(r *http.Request) any {
			switch {
			case r.URL.Path == "/v1/forwards":
				return []api.Forward{{Image: "B/k8s/a.img", Names: []string{id}}}
			case r.URL.Path == "/v1/volumes":
				return []api.Volume{{Name: "A"}, {Name: "B"}}
			case strings.Contains(r.URL.Path, "/A/"):
				return c.atOldName
			case r.Method == http.MethodDelete:
				deleted.Store(true)
			}
			return api.Image{}
		})
		_, err := controller.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
		if status.Code(toStatus(err)) != c.want || deleted.Load() != (c.want == codes.OK) {
			t.Errorf("%s: %v, want %v; deleted: %t", c.name, err, c.want, deleted.Load())
		}
	}
}

func TestSourceOfAFinishingMoveIsNotTakenForAnotherImage(t *testing.T) {
	const id = "A/k8s/a.img"
	c := controllerAt(t, api.Features(), func(r *http.Request) any {
		if r.URL.Path == "/v1/forwards" {
			return []api.Forward{{Image: "B/k8s/a.img", Names: []string{id}, Finishing: true}}
		}
		return api.Image{}
	})
	if _, err := locate(t.Context(), c.client, id); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want to be told to wait", err)
	}
}
