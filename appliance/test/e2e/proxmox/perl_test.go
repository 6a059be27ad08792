package proxmox

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	firstRelease = "5f3984c"  // of the plugin; running guests keep the activations that it has made
	lastRelease  = "f757200e" // 0.8
)

// runPerl runs a test of the plugin in the folder plugin. Its first argument is the lab's folder.
func (s *testSite) runPerl(plugin, name string, args ...string) {
	s.t.Helper()
	perl := []string{"perl", "-T", "-I" + plugin + "/lib", "-I" + plugin + "/t/lib", plugin + "/t/" + name, s.lab.Dir}
	if out, err := lab.Run(s.ctx, slices.Concat(perl, args)...); err != nil {
		s.t.Errorf("%v\n%s", err, out)
	}
}

// prove is runPerl for a test against the site; see t/lib/Fixture.pm.
func (s *testSite) prove(plugin, name string, operator api.CreatedAPIToken, more ...string) {
	s.t.Helper()
	s.runPerl(plugin, name, slices.Concat([]string{s.servers, operator.Fingerprint, operator.Secret}, more)...)
}

// expiringToken returns the secret of an operator's token.
func (s *testSite) expiringToken(name string, life time.Duration) string {
	made, err := s.api.CreateAPIToken(s.ctx, api.CreateAPIToken{
		Name: name, Role: api.TokenOperator, Volumes: []string{volume}, Seconds: int64(life.Seconds()),
	})
	check(s.t, err)
	return made.Secret
}

func TestHosts(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	s := singleNode(t, 320<<20, false)
	operator := s.token(api.TokenOperator, "My_pve.1") // the folder of t/lib/Fixture.pm
	s.prove(pluginDir, "hosts.t", operator, labtest.FreeAddress(t), s.token(api.TokenViewer).Secret)
	s.prove(pluginDir, "secrets.t", operator,
		s.expiringToken("soon", 13*day), s.expiringToken("later", 15*day), s.expiringToken("expired", time.Second))
}

func TestClustersAndSites(t *testing.T) {
	t.Parallel()
	south, north := singleNode(t, 320<<20, false), singleNode(t, 320<<20, false)
	operator := south.token(api.TokenOperator, "My_pve.1")
	south.prove(pluginDir, "sites.t", operator)
	check(t, south.node.ReplicateTo(south.ctx, north.node, volume))
	check(t, north.node.Script(north.ctx, "replica failover vms --yes"))
	south.prove(pluginDir, "sites.t", operator, "standby")
	check(t, south.node.Script(south.ctx, "replica failover vms --yes"))
}

func TestUnfinishedSnapshot(t *testing.T) {
	t.Parallel()
	s := openSite(t)
	s.lab.FinishDelay = time.Hour
	s.startNode(320<<20, false, "")
	check(t, s.node.UseReflinks(s.ctx, volume))
	s.prove(pluginDir, "unfinished.t", s.token(api.TokenOperator))
}

func TestCopyGuard(t *testing.T) {
	t.Parallel()
	s := openSite(t)
	small := s.lab.Path("small")
	device, err := lab.Run(s.ctx, "sh", "-ec", `mkdir "$0"; mount -t tmpfs -o size=4M none "$0"; trap 'umount -l "$0"' EXIT
		truncate -s 16M "$0/disk"; losetup --find --show "$0/disk"`, small)
	check(t, err)
	device = strings.TrimSpace(device)
	s.runPerl(pluginDir, "copies.t", device)
	_, err = lab.Run(s.ctx, "losetup", "--detach", device)
	check(t, err)
}

func TestSettings(t *testing.T) {
	t.Parallel()
	openSite(t).runPerl(pluginDir, "settings.t", pluginDir+"/deb/multipath.conf")
}

// releasedPlugin returns a folder with the plugin of a release.
func (s *testSite) releasedPlugin(release string) string {
	root := pluginDir + "/../.."
	if _, err := lab.Run(s.ctx, "git", "-C", root, "cat-file", "-e", release); err != nil {
		s.t.Skipf("this clone has no commit %s, a release: git fetch --unshallow gets it", release)
	}
	_, err := lab.Run(s.ctx, "bash", "-eo", "pipefail", "-c",
		`mkdir -p "$2"; git -C "$0" archive "$1" integrations/proxmox | tar -x -C "$2"`,
		root, release, s.lab.Path(release))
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
	s.prove(pluginDir, "hosts.t", operator, labtest.FreeAddress(t), s.token(api.TokenViewer).Secret)
	s.prove(pluginDir, "modules.t", operator, s.token(api.TokenViewer).Secret)
}
