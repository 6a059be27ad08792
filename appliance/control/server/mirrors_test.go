package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// disksByNode gives each node one free disk and one that is a volume.
type disksByNode struct{}

func (disksByNode) NodeDisks(_ context.Context, node string) ([]api.Disk, error) {
	return []api.Disk{
		{Path: "/dev/of-" + node, WWID: "free-" + node, State: api.DiskFree},
		{Path: "/dev/used", WWID: "used", State: api.DiskVolume, Detail: "V"},
	}, nil
}

func TestTokenNamesMirrorDisksByWWID(t *testing.T) {
	s := &Server{o: Options{NodeDisks: disksByNode{}}}
	for _, test := range []struct {
		check      requestCheck
		body, want string
	}{
		{diskByWWID, `{"mirror":[{"node":"a","device":"free-a"},{"node":"b","device":"free-b"}]}`,
			`"mirror":[{"node":"a","device":"/dev/of-a"},{"node":"b","device":"/dev/of-b"}]`},
		{diskByWWID, `{"mirror":[{"node":"a","device":"free-a"},{"node":"b","device":"/dev/of-b"}]}`, "by its WWID"},
		{copyByWWID, `{"node":"b","device":"free-b"}`, `{"node":"b","device":"/dev/of-b"}`},
		{copyByWWID, `{"node":"b","device":"free-b","force":true}`, "holds data is not available to tokens"},
		{copyByWWID, `{"node":"b","device":"free-a"}`, "by its WWID"},
		{copyByWWID, `{"node":"b","device":"used"}`, "is already volume V"},
	} {
		c := &checkedRequest{s: s, r: httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)}
		c.setBody([]byte(test.body))
		err := test.check(c)
		got := string(c.body)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, test.want) {
			t.Errorf("%s: got %s, want %s", test.body, got, test.want)
		}
	}
}
