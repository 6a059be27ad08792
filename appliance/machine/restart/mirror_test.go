package restart

import (
	"encoding/json"
	"net/http"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// nodeWithCopy returns node n1, whose copy of the mirrored volume V is in the given state.
func nodeWithCopy(t *testing.T, dir string, state api.CopyState) Node {
	t.Helper()
	return nodeWithMirror(t, dir, state, false)
}

func nodeWithMirror(t *testing.T, dir string, state api.CopyState, unconverted bool) Node {
	t.Helper()
	mirror := &api.Mirror{Copies: []api.MirrorCopy{{MirrorDisk: api.MirrorDisk{Node: "n1"}, State: state}}}
	mirror.Unconverted = unconverted
	answers := map[string]any{
		"/v1/version":  api.Version{Node: "n1"},
		"/v1/cluster":  api.Cluster{ID: "c", Node: "n1"},
		"/v1/nodes/n1": api.NodeDetail{Volumes: []api.NodePath{{Volume: "V", Path: state == api.CopyCurrent}}},
		"/v1/volumes":  []api.Volume{{Name: "V", State: api.Redirected, Mirror: mirror}},
	}
	return Node{Dir: dir, Client: serveFakeNode(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = json.NewEncoder(w).Encode(answers[r.URL.Path])
	}))}
}

func TestDowngradeOnlyToThePreviousRelease(t *testing.T) {
	node := nodeWithCopy(t, t.TempDir(), api.CopyCurrent)
	apitest.WantRefusal(t, node.CheckVersion(t.Context(), "0.7"), api.Refused, "version 0.7", "only to release 0.8")
	apitest.WantRefusal(t, node.CheckVersion(t.Context(), "0.8~dev"), api.Refused, "this node's copy of volume V")
	if err := node.CheckVersion(t.Context(), "0.9~dev"); err != nil {
		t.Error(err)
	}
	if err := nodeWithMirror(t, t.TempDir(), api.CopyStale, true).CheckVersion(t.Context(), "0.8~dev"); err != nil {
		t.Errorf("before the conversion: %v", err)
	}
	stopped := Node{Client: api.NewClient(t.TempDir() + "/sock")}
	if err := stopped.CheckVersion(t.Context(), "0.7"); err != nil {
		t.Errorf("without lunard: %v", err)
	}
}

func TestTrialAcceptsAResync(t *testing.T) {
	dir := t.TempDir()
	if err := nodeWithCopy(t, dir, api.CopyCurrent).BeginTrial(t.Context(), "1"); err != nil {
		t.Fatal(err)
	}
	for state, passes := range map[api.CopyState]bool{
		api.CopyCurrent: true, api.CopyResyncing: true, api.CopyStale: false, api.CopyFailed: false,
	} {
		if err := nodeWithCopy(t, dir, state).CheckTrial(t.Context(), "1"); (err == nil) != passes {
			t.Errorf("%s: %v", state, err)
		}
	}
	if err := nodeWithMirror(t, dir, api.CopyStale, true).CheckTrial(t.Context(), "1"); err != nil {
		t.Errorf("before the conversion: %v", err)
	}
}
