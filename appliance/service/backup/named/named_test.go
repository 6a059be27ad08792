package named

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"unicode"

	"lunar/appliance/api"
	"lunar/internal/limittest"
)

func specOf(kind, server, share string) api.DestinationSpec {
	r := api.DestinationSpec{Name: "nas"}
	r.DestinationSettings = api.DestinationSettings{Type: kind, Server: server, Share: share, RemoteOnly: true}
	if kind != api.DestinationNFS {
		r.User, r.Secret = "user", "s3cret"
	}
	return r
}

// Each case has a type, a server, a share, and a part of the resulting address or refusal. None is contacted.
var settingCases = [][4]string{
	{"nfs", "\ufeff nas\r\n", " /srv/a b ", "nas:/srv/a b <nil>"},
	{"nfs", "2001:db8::1", "/b", "<nil>"},
	{"nfs", "[2001:db8::1]:2050", "/b", "<nil>"},
	{"SMB", `\\files`, `backups\north\`, "//files/backups/north <nil>"},
	{"s3", "s3.example.org/", "s3://b/f/", "https://s3.example.org/b/f <nil>"},
	{"nfs", "nas:/srv", "/b", "without the share"},
	{"nfs", "-oremount", "/b", "HOST:PORT"},
	{"nfs", "nas,hard", "/b", "HOST:PORT"},
	{"nfs", "nas:65536", "/b", "HOST:PORT"},
	{"nfs", "nas", "b", "begin with a slash"},
	{"nfs", "nas", "/a/../b", "must not contain"},
	{"nfs", "nas", "/" + strings.Repeat("b", 255), "at most 255"},
	{"smb", "files", "a\nb", "control character"},
	{"smb", "files", "", "share is missing"},
	{"smb", "LOCALHOST", "b", "loopback"},
	{"s3", "http://[fe80::1]", "b", "link-local"},
	{"s3", "http://[::ffff:127.0.0.1]", "b", "loopback"},
	{"s3", "https://key:s3cret@host", "b", "without bucket or keys"},
	{"s3", "nfs://host", "b", "https://HOST"},
	{"s3", "host", ",env_auth=true:b", "is not BUCKET"},
	{"ftp", "host", "b", "nfs, smb or s3"},
}

func TestNormalize(t *testing.T) {
	for _, c := range settingCases {
		r := specOf(c[0], c[1], c[2])
		err := normalize(&r)
		got := fmt.Sprintf("%s %v", addressOf(r.DestinationSettings), err)
		if !strings.Contains(got, c[3]) || strings.Contains(fmt.Sprint(err), "s3cret") {
			t.Errorf("%q: %s", c, got)
		}
	}
}

func FuzzNormalize(f *testing.F) {
	for _, c := range settingCases {
		f.Add(c[0], c[1], c[2])
	}
	f.Fuzz(func(t *testing.T, kind, server, share string) {
		r := specOf(kind, server, share)
		if normalize(&r) != nil {
			return
		}
		at, err := endpointOf(r.DestinationSettings)
		if err != nil || strings.ContainsAny(at.host, ",/@= ") || at.host[0] == '-' ||
			strings.ContainsFunc(addressOf(r.DestinationSettings), unicode.IsControl) {
			t.Errorf("%+v is accepted: %v", r, err)
		}
	})
}

// redirectingServer counts its requests, and redirects each to itself.
func redirectingServer(t *testing.T) (api.DestinationSpec, endpoint, *atomic.Int32) {
	requests := new(atomic.Int32)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		w.Header().Set(regionHeader, "north-1")
		http.Redirect(w, r, "/elsewhere", http.StatusTemporaryRedirect)
	}))
	t.Cleanup(server.Close)
	r := specOf("s3", server.URL, "b")
	r.RemoteOnly = false
	at, err := endpointOf(r.DestinationSettings)
	if err != nil {
		t.Fatal(err)
	}
	return r, at, requests
}

// A host name can pass the check of the settings, and later resolve to a local address.
func TestConnectionsStayRemote(t *testing.T) {
	r, at, requests := redirectingServer(t)
	r.RemoteOnly = true
	_, err := connectS3(t.Context(), r, at)
	limittest.Refused(t, err, "loopback")
	_, err = listConnector{}.connectShare(t.Context(), r, at, false)
	limittest.Refused(t, err, "loopback")
	if requests.Load() != 0 {
		t.Error("the server was reached")
	}
}

func TestRelayReachesOnlyItsEndpoint(t *testing.T) {
	r, at, requests := redirectingServer(t)
	other, _, strayed := redirectingServer(t)
	relay := newS3Relay(r, at)
	for want, login := range []string{"", "Basic YTpi"} {
		w, request := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, other.Server+"/b", nil)
		request.Header.Set("Proxy-Authorization", login)
		relay.handler("a:b")(w, request)
		if w.Code != http.StatusForbidden || int(requests.Load()) != want || strayed.Load() != 0 {
			t.Fatalf("login %q: status %d, %d requests, %d elsewhere", login, w.Code, requests.Load(), strayed.Load())
		}
	}
	limittest.Refused(t, relay.failure.Load(), "region north-1")
}
