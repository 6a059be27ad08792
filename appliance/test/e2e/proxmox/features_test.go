package proxmox

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// TestOldNodeIsPassedOver calls nodes that name their features, or none, and refuse everything else.
func TestOldNodeIsPassedOver(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	var fingerprint string // all of httptest's servers have one certificate
	node := func(name string, features ...string) string {
		s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v1/version" {
				json.NewEncoder(w).Encode(api.Version{Node: name, Version: "0.7", Features: features})
				return
			}
			calls.Add(1)
			w.WriteHeader(api.Refused.Status())
			json.NewEncoder(w).Encode(api.Errorf(api.Refused, "%s got the call", name))
		}))
		t.Cleanup(s.Close)
		fingerprint = api.Fingerprint(s.Certificate())
		return s.URL
	}
	run := func(code string, servers ...string) error {
		const prefix = "PVE::Storage::Custom::Lunar::"
		script := fmt.Sprintf(`my $c = %[1]sClient->new(servers => shift, fingerprint => shift, token => 'lunar_t');
			my $d = %[1]sDisks->new($c, 'Volume1', 'pve'); %s`, prefix, code)
		_, err := lab.Run(t.Context(), "perl", "-I"+pluginDir+"/lib", "-M"+prefix+"Client", "-M"+prefix+"Disks",
			"-e", script, strings.Join(servers, ","), fingerprint)
		return err
	}
	old, unnamed, current := node("n1", api.FeatureAttachments), node("n2"), node("n3", api.Features()...)
	for _, code := range []string{
		`$d->detach('vm-1-a.raw', 'iqn.2026-01.example:a')`,
		`$d->snapshots('vm-1-a')`,
		`$c->download('/v1/downloads/Volume1/a', sub {}, sub {})`,
	} {
		calls.Store(0)
		wantError(t, run(code, old), "node n1 runs Lunar 0.7, and this plugin needs 0.8 or later")
		wantError(t, run(code, unnamed), "needs 0.8 or later")
		equal(t, "calls of old nodes", calls.Load(), 0)
		wantError(t, run(code, old, current), "n3 got the call")
	}
}
