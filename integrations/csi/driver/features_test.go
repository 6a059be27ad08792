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

func TestMissingFeatureIsRefusedByName(t *testing.T) {
	const id, node = "Volume1/k8s/a.img", nodePrefix + "a"
	ctx := t.Context()
	capability := &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
	}
	for _, use := range []struct {
		feature string
		call    func(*Controller) (any, error)
	}{
		{api.FeatureAttachments, func(c *Controller) (any, error) {
			r := &csi.ControllerPublishVolumeRequest{VolumeId: id, NodeId: node, VolumeCapability: capability}
			return c.ControllerPublishVolume(ctx, r)
		}},
		{api.FeatureAttachments, func(c *Controller) (any, error) {
			return c.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: id, NodeId: node})
		}},
		{api.FeatureImageSnapshots, func(c *Controller) (any, error) {
			return c.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: "s"})
		}},
		{api.FeatureGrowOnly, func(c *Controller) (any, error) { return grow(ctx, c.client, id, 1<<20) }},
	} {
		c, calls := controllerOf(t, []string{"another"})
		_, err := use.call(c)
		s := status.Convert(toStatus(err))
		named := strings.Contains(s.Message(), "node n2") && strings.Contains(s.Message(), use.feature)
		if s.Code() != codes.FailedPrecondition || !named || calls.Load() > 0 {
			t.Errorf("without %s: %v, after %d calls", use.feature, err, calls.Load())
		}
		for _, features := range [][]string{{use.feature}, nil} { // release 5f3984c names none
			c, _ := controllerOf(t, features)
			if _, err := use.call(c); api.CodeOf(err) != api.Busy {
				t.Errorf("%s, of a node that names %q: %v", use.feature, features, err)
			}
		}
	}
}
