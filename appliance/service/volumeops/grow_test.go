package volumeops

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
)

func TestNodeWithoutTheRouteIsNamed(t *testing.T) {
	w := httptest.NewRecorder()
	http.NewServeMux().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, pathRescan, http.NoBody))
	resp := w.Result()
	defer resp.Body.Close()
	err := explainPeerError("n2", api.FeatureVolumeGrow, peers.ReadResponse("n2", resp, nil))
	if api.CodeOf(err) != api.Refused || !strings.Contains(err.Error(), "n2 cannot grow a volume") {
		t.Fatal(err)
	}
}
