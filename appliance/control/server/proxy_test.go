package server

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
)

func TestDecodedSlashIsNamed(t *testing.T) {
	_, _, s := serve(t)
	for path, want := range map[string]bool{
		"/v1/images/V/vms/a.img": true, "/v1/images/V/a/b/c": true, "/v1/images/V/a%2Fb/new": false, "/v1/new/V/a": false,
	} {
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPatch, path, nil))
		if text := w.Body.String(); strings.Contains(text, "proxy") != want ||
			!strings.Contains(text, "does not support the call") {
			t.Errorf("%s: %s", path, text)
		}
	}
}

// idleTransfer keeps a transfer open for a minute.
func idleTransfer(_ context.Context, _ api.Transfer, ready func(api.TransferPoint) error) error {
	defer time.Sleep(time.Minute + time.Second)
	return ready(api.TransferPoint{})
}

func TestOpenTransferPassesProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", strings.NewReader("{}"))
		err := openTransfer("POST /", idleTransfer, body[api.Transfer]()).serve(&routeCall{w: w, r: r})
		if err != nil || w.Header().Get("X-Accel-Buffering") != "no" || !strings.HasSuffix(w.Body.String(), "}\n   ") {
			t.Errorf("%v, %v, %q", err, w.Header(), w.Body)
		}
	})
}

// brokenDownload ends after half of the image.
func brokenDownload(_ context.Context, _ string, _ bool, begin func(int64, time.Time) io.Writer) error {
	begin(1<<20, time.Now()).Write(make([]byte, 1<<19))
	return api.Errorf(api.Failed, "the disk is gone")
}

// Not every client of HTTP/2 compares the length.
func TestBrokenDownloadResetsItsStream(t *testing.T) {
	_, _, s := serve(t)
	ts := httptest.NewUnstartedServer(s.instrument(downloadImage("GET /", brokenDownload)))
	ts.EnableHTTP2 = true
	ts.StartTLS()
	defer ts.Close()
	resp, err := ts.Client().Get(ts.URL)
	if err == nil {
		defer resp.Body.Close()
		_, err = io.Copy(io.Discard, resp.Body)
	}
	if err == nil || !strings.Contains(err.Error(), "INTERNAL_ERROR") {
		t.Errorf("it ends with %v", err)
	}
}
