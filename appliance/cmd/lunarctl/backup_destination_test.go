package main

import (
	"strings"
	"testing"

	"lunar/appliance/api"
)

func FuzzDestinationAddress(f *testing.F) {
	known := map[string]string{
		"nas:/srv/b":            "nfs nas /srv/b",
		"[2001:db8::1]:2050:/b": "nfs [2001:db8::1]:2050 /b",
		"nfs://nas/b\r\n":       "nfs nas /b",
		`\\files\b\north`:       "smb files b/north",
		"HTTPS://host:9000/b/f": "s3 https://host:9000 b/f",
		"s3://b":                "refused",
		"/mnt/backup":           "refused",
	}
	for address := range known {
		f.Add(address)
	}
	f.Fuzz(func(t *testing.T, address string) {
		var s api.DestinationSettings
		got := "refused"
		if parseDestinationAddress(address, &s) == nil {
			got = strings.Join([]string{s.Type, s.Server, s.Share}, " ")
		}
		if want, ok := known[address]; ok && got != want {
			t.Errorf("%q gives %q", address, got)
		}
	})
}
