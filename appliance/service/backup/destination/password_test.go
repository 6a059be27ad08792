package destination

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestNoProgramGetsThePassword(t *testing.T) {
	o := Options{EnvFile: filepath.Join(t.TempDir(), "env")}
	text := "LUNAR_BACKUP_PASSWORD=hidden\nOTHER=1\nexport LUNAR_BACKUP_PASSWORD='hidden=too'\n"
	if err := os.WriteFile(o.EnvFile, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	env, err := environment(o)
	if err != nil || !slices.Contains(env, "OTHER=1") || strings.Contains(strings.Join(env, " "), "hidden") {
		t.Errorf("%q, %v", env, err)
	}
	if password, err := passwordOf(o); password != "hidden=too" {
		t.Errorf("%q, %v", password, err)
	}
}
