package systemd

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// debianSuites are the supported releases of Debian: 12 and 13.
var debianSuites = []string{"bookworm", "trixie"}

// releaseSuitePath returns a path that `make suite NAME=release` has prepared, or skips the test.
func releaseSuitePath(t *testing.T, variable string) string {
	t.Helper()
	path := os.Getenv(variable)
	if path == "" {
		t.Skipf("needs %s: make suite NAME=release", variable)
	}
	return path
}

// tryIn runs a bash script in a folder of the host. The script ends at its first error.
func tryIn(dir, script string, args ...string) (string, error) {
	cmd := exec.Command("bash", append([]string{"-eu", "-o", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// runIn is like tryIn, but fails the test on an error.
func runIn(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	out, err := tryIn(dir, script, args...)
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", script, args, err, out)
	}
	return out
}

// runInDebian runs a script in a Debian root, with the host's network, Go toolchain and Go caches.
func runInDebian(t *testing.T, root, script string) {
	t.Helper()
	runIn(t, ".", `systemd-nspawn --quiet --register=no --keep-unit --console=pipe --as-pid2 --directory="$1" \
		--machine=build-$$ --resolv-conf=copy-host --bind-ro="$(go env GOROOT):/usr/local/go" \
		--bind-ro="$(go env GOMODCACHE):/root/go/pkg/mod" --bind="$(go env GOCACHE):/root/.cache/go-build" \
		--setenv=PATH=/usr/local/go/bin:/usr/sbin:/usr/bin --setenv=GOPROXY=off \
		--setenv=DEBIAN_FRONTEND=noninteractive \
		sh -ec "$2"`, root, script)
}

// TestMakeDeb runs `make deb` in each Debian, from a source archive and from a clone, and uses the packages there.
func TestMakeDeb(t *testing.T) {
	roots := releaseSuitePath(t, "LUNAR_ROOTS")
	oldPackages := releaseSuitePath(t, "LUNAR_OLD_DEBS")
	runIn(t, ".", "go list -deps -tags man lunar/appliance/cmd/...") // downloads the modules
	for _, suite := range debianSuites {
		t.Run(suite, func(t *testing.T) {
			root := filepath.Join(roots, suite)
			builder := filepath.Join(t.TempDir(), "root")
			runIn(t, ".", `cp -a "$1" "$2"; ./prepare.sh clone "$2/clone"; cd "$2"
				grep -x "VERSION_CODENAME=$3" usr/lib/os-release
				git -C clone archive --prefix=archive/ HEAD | tar -x`, root, builder, suite)
			for _, source := range []string{"archive", "clone"} {
				runInDebian(t, builder, "cd /"+source+"; make deb")
				t.Run(source, func(t *testing.T) {
					checkInstallation(t, root, filepath.Join(builder, source, "build/deb"))
				})
			}
			t.Run("identical", func(t *testing.T) { runIn(t, builder, "diff -x work {archive,clone}/build/deb") })
			for _, order := range []string{allPackages, "lunar-hypervisor lunar-appliance lunar"} {
				t.Run("upgrade", func(t *testing.T) {
					checkUpgradeFromRelease(t, root, oldPackages, builder+"/clone/build/deb", order)
				})
			}
			t.Run("lintian", func(t *testing.T) {
				runInDebian(t, builder, `apt-get install -qy lintian >/dev/null
					lintian --allow-root --fail-on error,warning /clone/build/deb/*.deb`)
			})
		})
	}
}

func checkInstallation(t *testing.T, root, packages string) {
	dev := disk(t)
	m := bootRoot(t, "install", root, packages, "--private-network", "--bind="+dev)
	m.sh("apt-get install -y /deb/lunar_*.deb")
	m.exportDisk(dev)
	m.checkReadable()
	m.checkEnabled("lunard.service", "lunard-iscsi.socket", "lunar.target")
	agent := m.callAgent()
	m.sh("dpkg -i /deb/lunar_*.deb")
	if m.callAgent() == agent {
		t.Error("the old machine agent still runs after an upgrade")
	}
	// A tmpfs stands for a backup share. Its second mount point shows that the backups survive.
	m.sh(`set -e; mkdir -p /var/lib/lunar-machine /run/lunar-shares/nas; touch /var/lib/lunar-machine/settings
		mount -t tmpfs share /mnt; touch /mnt/backup; mount --bind /mnt /run/lunar-shares/nas`)
	m.purge("lunar")
	m.sh("test -e /mnt/backup")
}

const allPackages = "lunar lunar-appliance lunar-hypervisor"

// checkUpgradeFromRelease upgrades, in the given order, from packages with their units below /lib.
func checkUpgradeFromRelease(t *testing.T, root, oldPackages, packages, order string) {
	dev := disk(t)
	m := bootRoot(t, "upgrade", root, packages, "--private-network", "--bind="+dev, "--bind-ro="+oldPackages+":/old")
	install := func(dir, names string) {
		t.Helper()
		// The machine has no network from which to get sshd and the initiator.
		m.sh("cd " + dir + " && dpkg --force-depends -i " + strings.ReplaceAll(names+" ", " ", "_*.deb "))
		m.expectNoOutput("dpkg --verify " + allPackages + " | sed '\\|/usr/share/doc/|d'") // the root excludes that folder
		m.checkEnabled("lunard.service", "lunard-iscsi.socket", "lunar.target",
			"lunar-configure.service", "lunar-slot-good.service")
	}
	install("/old", allPackages)
	m.exportDisk(dev)
	units := m.sh("find /usr/lib/systemd -name 'lunar*' -printf '%p '")
	install("/deb", order)
	m.sh("ls -d " + units)
	m.checkReadable()
	m.callAgent()
	m.purge(allPackages)
}

const agentRemains = "pgrep -af 'lunarctl system [a]gent'; find /run -maxdepth 1 -name lunar-machine.sock"

func (m *nspawnMachine) expectNoOutput(command string) {
	m.t.Helper()
	if out := m.sh(command); out != "" {
		m.t.Errorf("%s:\n%s", command, out)
	}
}

func (m *nspawnMachine) checkEnabled(units ...string) {
	m.t.Helper()
	for _, name := range units {
		if state, _ := m.try("systemctl is-enabled " + name); state != "enabled" {
			m.t.Errorf("%s is %s, want enabled", name, state)
		}
	}
}

// callAgent checks that the machine agent answers on its socket, and returns the agent's PID.
func (m *nspawnMachine) callAgent() string {
	m.t.Helper()
	m.sh(`test "$(stat -c %U:%a /run/lunar-machine.sock)" = root:600`)
	runIn(m.t, ".", `curl -sS --max-time 60 --unix-socket "/proc/$1/root/run/lunar-machine.sock" http://localhost/`,
		m.leader)
	return m.property("lunar-machine.service", "MainPID")
}

// purge purges packages, and checks that no process, unit, mount or state of theirs remains.
func (m *nspawnMachine) purge(packages string) {
	m.t.Helper()
	m.sh("dpkg --purge " + packages)
	m.expectNoOutput(agentRemains)
	m.expectNoOutput("find /etc /usr /var/lib -name 'lunar*'; sed -n /lunar-shares/p /proc/mounts")
	m.expectNoOutput("systemctl list-units --no-legend --state=running,listening,failed 'lunar*'")
}

// TestVersionWithoutGit checks version.sh in an archive and in a plain copy, both inside an unrelated repository.
func TestVersionWithoutGit(t *testing.T) {
	dir := t.TempDir()
	labtest.Check(t, os.Mkdir(dir+"/clone", 0o755))
	runIn(t, "../../../..", `cp --parents .gitattributes systemd/deb/version.sh appliance/api/version.go "$1"`,
		dir+"/clone")
	commit := runIn(t, dir, `git init -q; cd clone; echo '1.2~dev' >appliance/api/VERSION
		echo '$Format:%H %ct %an <%ae>$' >systemd/deb/archived-commit
		cp -r . ../copy; touch -d @86400 ../copy/appliance/api/version.go; git init -q; git add .
		GIT_COMMITTER_DATE='2020-02-03 05:05:06 +0100' `+gitCommit+`
		git archive --prefix=archive/ HEAD | tar -x -C ..; git rev-parse HEAD`)
	committed := "1.2~20200203.040506.g" + commit[:10] + "\n1580702706\n" + commit
	for tree, want := range map[string]string{
		"clone": committed, "archive": committed, "copy": "1.2~19700102.000000\n86400\nunknown",
	} {
		if got := runIn(t, dir, "for fact in version epoch commit; do $1/systemd/deb/version.sh $fact; done",
			tree); got != want {
			t.Errorf("%s: got %q, want %q", tree, got, want)
		}
	}
}

const gitCommit = "git -c user.name=Test -c user.email=test@example.org commit -q --no-gpg-sign -m test"
