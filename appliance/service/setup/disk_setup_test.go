package setup

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
)

var sampleDiskSetup = `{"version":1,"volume":"0123456789abcdef","scheduleIds":{"s":"1123456789abcdef"},` +
	`"revoked":["2123456789abcdef"],"tokens":[{"id":"3123456789abcdef","name":"t","role":"viewer",` +
	`"volumeIds":["other"],"hash":"` + strings.Repeat("ab", 32) + `"}]}`

func TestDecodeDiskSetup(t *testing.T) {
	if d, err := decodeDiskSetup([]byte(sampleDiskSetup)); err != nil || d.Tokens[0].VolumeIDs != nil {
		t.Fatalf("%+v, %v", d, err)
	}
	faults := map[string]string{`"viewer"`: `"root"`, `"t"`: `"a/b"`, `"abab`: `"`, `"1123456789abcdef"`: `"1"`}
	for from, to := range faults {
		if _, err := decodeDiskSetup([]byte(strings.Replace(sampleDiskSetup, from, to, 1))); err == nil {
			t.Errorf("%s is accepted for %s", to, from)
		}
	}
	if _, err := decodeDiskSetup([]byte(`{"version":2}`)); !errors.Is(err, errLaterSetup) {
		t.Error(err)
	}
}

func FuzzDiskSetup(f *testing.F) {
	f.Add([]byte(sampleDiskSetup))
	f.Fuzz(func(t *testing.T, data []byte) {
		d, err := decodeDiskSetup(data)
		for i := 0; err == nil && i < len(d.Tokens); i++ {
			if token := d.Tokens[i]; token.VolumeIDs != nil || !slices.Contains(api.TokenRoles(), token.Role) {
				t.Errorf("%+v", token)
			}
		}
	})
}
