package driver

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// controllerOf returns a Controller for a node with those features, which is busy for all else.
func controllerOf(t *testing.T, features []string) (c *Controller, otherCalls *atomic.Int32) {
	t.Helper()
	otherCalls = new(atomic.Int32)
	return controllerAt(t, features, func(*http.Request) any {
		otherCalls.Add(1)
		return api.Errorf(api.Busy, "busy")
	}), otherCalls
}

// controllerAt returns a Controller for a node with those features. answer returns a value or an *api.Error.
func controllerAt(t *testing.T, features []string, answer func(*http.Request) any) *Controller {
	t.Helper()
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/version" {
			json.NewEncoder(w).Encode(api.Version{Node: "n2", Features: features})
			return
		}
		value := answer(r)
		if refusal, ok := value.(*api.Error); ok {
			w.WriteHeader(refusal.Code.Status())
		}
		json.NewEncoder(w).Encode(value)
	}))
	t.Cleanup(node.Close)
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte("lunar_test"), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := NewController(ControllerOptions{
		Servers: []string{node.URL}, Fingerprint: api.Fingerprint(node.Certificate()), TokenFile: token, Folder: "k8s",
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestOldNodeIsRefused(t *testing.T) {
	const id, node = "Volume1/k8s/a.img", nodePrefix + "a"
	ctx := t.Context()
	capability := &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
	}
	for name, call := range map[string]func(*Controller) (any, error){
		"publish": func(c *Controller) (any, error) {
			r := &csi.ControllerPublishVolumeRequest{VolumeId: id, NodeId: node, VolumeCapability: capability}
			return c.ControllerPublishVolume(ctx, r)
		},
		"delete": func(c *Controller) (any, error) {
			return c.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: id})
		},
		"list": func(c *Controller) (any, error) { return c.ListVolumes(ctx, &csi.ListVolumesRequest{}) },
	} {
		for _, features := range [][]string{nil, {api.FeatureAttachments, api.FeatureImageMove}} {
			c, calls := controllerOf(t, features)
			_, err := call(c)
			s := status.Convert(toStatus(err))
			named := strings.Contains(s.Message(), "node n2") && strings.Contains(s.Message(), "upgrade")
			if s.Code() != codes.FailedPrecondition || !named || calls.Load() > 0 {
				t.Errorf("%s at a node with %q: %v, after %d calls", name, features, err, calls.Load())
			}
		}
		c, _ := controllerOf(t, api.Features())
		if _, err := call(c); api.CodeOf(err) != api.Busy {
			t.Errorf("%s at a current node: %v", name, err)
		}
	}
}
