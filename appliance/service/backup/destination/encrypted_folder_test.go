package destination

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestNewFolderInheritsEncryption(t *testing.T) {
	const old, plain = "V-0000000000000001", "V-0000000000000002"
	o := Options{Location: t.TempDir(), EnvFile: filepath.Join(t.TempDir(), "key"), Timeout: time.Hour}
	for folder, file := range map[string]string{old: guardName, plain: "catalog-0000000001.json"} {
		must(t, os.Mkdir(filepath.Join(o.Location, folder), 0o700))
		must(t, os.WriteFile(filepath.Join(o.Location, folder, file), []byte(guardText), 0o600))
	}
	claim := func(folder, variables string) (encrypted bool, err error) {
		must(t, os.WriteFile(o.EnvFile, []byte(variables), 0o600))
		s, err := Open(t.Context(), o)
		must(t, err)
		defer s.Close()
		_, err = s.List(t.Context())
		must(t, err)
		err = s.Claim(t.Context(), folder)
		return s.Encrypts(folder), err
	}
	for folder, want := range map[string]bool{"V-0000000000000003": true, "V-2-0000000000000004": false, plain: false} {
		if got, err := claim(folder, passwordVariable+"=a key of some length\n"); err != nil || got != want {
			t.Errorf("%s: %t, %v", folder, got, err)
		}
	}
	_, err := claim("V-0000000000000005", "")
	apitest.WantRefusal(t, err, api.Refused, old+" is encrypted")
}
