package proxmox

import (
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	firstRelease = "5f3984c"  // of the plugin; running guests keep the activations that it has made
	lastRelease  = "f757200e" // 0.8
)

// releasedPlugin returns a folder with the plugin of a release.
func (s *testSite) releasedPlugin(release string) string {
	root := pluginDir + "/../.."
	if _, err := lab.Run(s.ctx, "git", "-C", root, "cat-file", "-e", release); err != nil {
		s.t.Skipf("this clone has no commit %s, a release: git fetch --unshallow gets it", release)
	}
	_, err := lab.Run(s.ctx, "bash", "-eo", "pipefail", "-c",
		`mkdir -p "$2"; git -C "$0" archive "$1" integrations/proxmox | tar -x -C "$2"`, root, release, s.lab.Path(release))
	check(s.t, err)
	return s.lab.Path(release + "/integrations/proxmox")
}

// TestReleasedPlugin runs its own tests against this lunard, and then hands its disks to this plugin.
func TestReleasedPlugin(t *testing.T) {
	t.Parallel()
	s := singleNode(t, 320<<20, false)
	operator := s.token(api.TokenOperator)
	s.prove(pluginDir, "upgrade.t", operator, s.releasedPlugin(firstRelease)+"/lib")
	s.prove(s.releasedPlugin(lastRelease), "modules.t", operator, s.token(api.TokenViewer).Secret)
}

func TestReleasedLunar(t *testing.T) {
	t.Parallel()
	s := openSite(t)
	s.releasedPlugin(lastRelease)
	bin := s.lab.Path("release")
	if dir := os.Getenv("LUNAR_RELEASE_BIN"); dir != "" {
		bin = filepath.Join(dir, lastRelease)
	}
	_, err := lab.Run(s.ctx, "../upgrade/release.sh", lastRelease, bin)
	check(t, err)
	operator := s.startNode(320<<20, false, bin).token(api.TokenOperator)
	s.prove(pluginDir, "hosts.t", operator, labtest.FreeAddress(t))
	s.prove(pluginDir, "modules.t", operator, s.token(api.TokenViewer).Secret)
}
