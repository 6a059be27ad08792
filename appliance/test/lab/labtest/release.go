package labtest

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// ReleaseDir returns the folder with a release's programs, which it builds if need be. The test must
// run in a package of e2e.
func ReleaseDir(ctx context.Context, t *testing.T, l *lab.Lab, commit string) string {
	t.Helper()
	if dir := os.Getenv("LUNAR_RELEASE_BIN"); dir != "" {
		return filepath.Join(dir, commit)
	}
	const notInClone = 3
	dir, began := l.Path("release"), time.Now()
	_, err := lab.Run(ctx, "../upgrade/release.sh", commit, dir)
	if lab.ExitStatus(err) == notInClone {
		t.Skip(err)
	}
	Check(t, err)
	t.Logf("built %s within %v", commit, time.Since(began).Round(time.Second))
	return dir
}
