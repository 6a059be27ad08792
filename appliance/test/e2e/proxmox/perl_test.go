package proxmox

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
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

func TestHosts(t *testing.T) {
	t.Parallel()
	s := singleNode(t, 320<<20, false)
	operator := s.token(api.TokenOperator)
	s.prove(pluginDir, "hosts.t", operator, labtest.FreeAddress(t))
}

func TestUnfinishedSnapshot(t *testing.T) {
	t.Parallel()
	s := openSite(t)
	s.lab.FinishDelay = time.Hour
	s.startNode(320<<20, false, "")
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
