package proxmox

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

func TestModules(t *testing.T) {
	t.Parallel()
	s := singleNode(t, 320<<20, false)
	operator := s.token(api.TokenOperator)
	s.prove(pluginDir, "modules.t", operator, s.token(api.TokenViewer).Secret)

	get := func(servers, fingerprint, path string) error {
		const client = "PVE::Storage::Custom::Lunar::Client"
		_, err := lab.Run(s.ctx, "perl", "-I"+pluginDir+"/lib", "-M"+client, "-e",
			client+"->new(servers => shift, fingerprint => shift, token => shift)->call(GET => shift)",
			servers, fingerprint, operator.Secret, path)
		return err
	}
	wantError(t, get(s.servers, operator.Fingerprint, "/v1/of-a-later-version"), "does not support the call")
	wantError(t, get(s.servers, fmt.Sprintf("%064d", 0), "/v1/version"), "does not match lunar-fingerprint")
	wantError(t, get(s.servers, "", "/v1/version"), "not trusted")

	// This server sends the cluster's authority after a certificate that it has not issued.
	var requests atomic.Int32
	template := httptest.NewTLSServer(nil)
	template.Close()
	stranger := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		fmt.Fprint(w, "<html>")
	}))
	authority, _ := pem.Decode([]byte(operator.Certificate))
	stranger.TLS = template.TLS.Clone()
	stranger.TLS.Certificates[0].Certificate = append(stranger.TLS.Certificates[0].Certificate, authority.Bytes)
	stranger.StartTLS()
	defer stranger.Close()
	wantError(t, get(stranger.URL, operator.Fingerprint, "/v1/version"), "not trusted")
	check(t, get(stranger.URL+","+s.servers, operator.Fingerprint, "/v1/version"))
	equal(t, "requests with the token at a stranger", requests.Load(), 0)
	wantError(t, get(stranger.URL, api.Fingerprint(stranger.Certificate()), "/v1/version"), "port of api.address")
}
