package systemd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

// useEmptyKeyring gives the test a GnuPG home of its own. Its path is short, because gpg-agent puts sockets there.
func useEmptyKeyring(t *testing.T) {
	home, err := os.MkdirTemp("", "gpg")
	labtest.Check(t, err)
	t.Setenv("GNUPGHOME", home)
	t.Cleanup(func() { runIn(t, ".", `gpgconf --homedir "$1" --kill all; rm -rf "$1"`, home) })
}

// expectFailure checks that a script fails and names the cause. It returns the output.
func expectFailure(t *testing.T, dir, script, cause string) string {
	t.Helper()
	out, err := tryIn(dir, script)
	if err == nil || !strings.Contains(out, cause) {
		t.Errorf("%s: got %v, want a failure with %q:\n%s", script, err, cause, out)
	}
	return out
}

func TestReleaseRefusals(t *testing.T) {
	releaseSuitePath(t, "LUNAR_ROOTS")
	useEmptyKeyring(t)
	clone := filepath.Join(t.TempDir(), "clone")
	// The commit does not compile, so that no run gets far.
	runIn(t, ".", `./prepare.sh clone "$1"; cd "$1"
		echo 'package main; import _ "lunar/absent"' >appliance/cmd/lunard/broken.go
		git add .; `+gitCommit+`; git tag start
		cd ..; generate() { gpg --batch --passphrase '' --quick-generate-key "$@"; }
		generate key-good ed25519 sign; generate key-weak rsa1024 sign; generate key-certifying ed25519 cert
		generate --faked-system-time 20200101T000000 key-expired ed25519 sign 1d
		openssl genpkey -algorithm ed25519 -out good; openssl genpkey -algorithm ed448 -out ed448
		openssl pkey -in good -pubout -out public; openssl pkey -in good -outform DER -out binary
		openssl pkey -in good -aes128 -passout pass:secret -out encrypted; head -c 60 good >cut`, clone)
	secret := runIn(t, clone, "sed -n 2p ../good")
	const release = "make release GPG_KEY=key-good UPDATE_KEY=../good "
	const commitAndRelease = "; git add .; " + gitCommit + "; " + release
	for _, c := range []struct{ script, cause string }{
		{release + "GPG_KEY=", "set GPG_KEY"},
		{release + "GPG_KEY=absent", "no secret key named absent"},
		{release + "GPG_KEY=key-", "several keys"},
		{release + "GPG_KEY=key-weak", "at least 3072 bits"},
		{release + "GPG_KEY=key-expired", "cannot sign"},
		{release + "GPG_KEY=key-certifying", "cannot sign"},
		{release + "UPDATE_KEY=", "set UPDATE_KEY"},
		{release + "UPDATE_KEY=../absent", "not a file"},
		{release + "UPDATE_KEY=../ed448", "not an Ed25519 private key"},
		{release + "UPDATE_KEY=../public", "not an Ed25519 private key"},
		{release + "UPDATE_KEY=../binary", "in PEM form"},
		{release + "UPDATE_KEY=../encrypted", "without passphrase"},
		{release + "UPDATE_KEY=../cut", "not an Ed25519 private key"},
		{release + `UPDATE_KEY="$(<../good)"`, "must name keys"},
		{release + "VERSION=9", "appliance/api/VERSION"},
		{"echo >>README.md; " + release, "uncommitted changes"},
		{"cp ../good notes" + commitAndRelease, "committed in: notes"},
		{"gpg --armor --export-secret-keys key-good >notes" + commitAndRelease, "committed in: notes"},
	} {
		if strings.Contains(expectFailure(t, clone, c.script, c.cause), secret) {
			t.Errorf("%s prints the private key", c.script)
		}
		if _, err := os.Stat(clone + "/build"); err == nil {
			t.Errorf("%s has started to build", c.script)
		}
		runIn(t, clone, "git reset -q --hard start; rm -rf build")
	}

	expectFailure(t, clone, release, "lunar/absent")
	if left := runIn(t, clone, "ls -A build/release"); left != "" {
		t.Errorf("a failed run has left %s", left)
	}
	expectFailure(t, clone, "flock build/release "+release, "another release is being built")
	expectFailure(t, clone, "mkdir build/release/lunar-$(systemd/deb/version.sh); "+release, "may have been published")
}

// builtRelease is the directory that prepare.sh has built with `make release`.
type builtRelease struct {
	dir, version, commit string
	updateKey            string // file of the private key
}

func TestReleaseDirectory(t *testing.T) {
	roots := releaseSuitePath(t, "LUNAR_ROOTS")
	home := releaseSuitePath(t, "LUNAR_TEST_RELEASE")
	useEmptyKeyring(t)
	r := builtRelease{
		version:   runIn(t, home, "clone/systemd/deb/version.sh"),
		commit:    runIn(t, home, "git -C clone rev-parse HEAD"),
		updateKey: home + "/lunar-update.key",
	}
	r.dir = home + "/clone/build/release/lunar-" + r.version
	t.Run("checksums", r.checkChecksums)
	t.Run("images", r.checkImages)
	t.Run("secrets", r.checkNoSecret)
	t.Run("commit", func(t *testing.T) {
		r.inspect(t, `dpkg-deb -x "$dir"/apt/pool/main/*_amd64.deb .
			usr/sbin/lunard --version | grep -F "$version $commit"`)
	})
	t.Run("arm64", r.checkARM64)
	t.Run("csi", r.checkCSI)
	for _, suite := range debianSuites {
		t.Run(suite, func(t *testing.T) { r.checkRepository(t, filepath.Join(roots, suite)) })
	}
}

// inspect runs a script in an empty folder, with the release's fields as variables.
func (r builtRelease) inspect(t *testing.T, script string) {
	t.Helper()
	runIn(t, t.TempDir(), "dir=$1 version=$2 commit=$3 key=$4; set -x\n"+script,
		r.dir, r.version, r.commit, r.updateKey)
}

func (r builtRelease) checkChecksums(t *testing.T) {
	verify := strings.Join(readme.Commands(t, "development/release.md", "Verify a release"), "\n")
	verified := runIn(t, r.dir, verify)
	for file := range strings.FieldsSeq(runIn(t, r.dir, `find . ! -type d ! -name 'SHA256SUMS*' -printf '%P\n'`)) {
		if !strings.Contains(verified, "\n"+file+": OK") {
			t.Errorf("%s has no checksum", file)
		}
	}
	download := t.TempDir()
	runIn(t, download, `cp "$1"/{SHA256SUMS*,*.gpg,update.pem} .; `+verify, r.dir)
	expectFailure(t, download, "echo >>update.pem; "+verify, "update.pem: FAILED")
	expectFailure(t, download, "sha256sum update.pem >SHA256SUMS; "+verify, "BAD signature")
}

// checkImages verifies the bundle with the key inside its own system, and finds that system on the disks and the ISO.
func (r builtRelease) checkImages(t *testing.T) {
	r.inspect(t, `base=$dir/lunar-$version
		tar -xf "$base.lunar"; zstd -qd root.img.zst
		test "$(jq -r .version manifest.json)" = "$version"
		jq -r '.sha256 + "  root.img"' manifest.json | sha256sum --check
		unsquashfs -q -n -d root root.img etc usr/lib/lunar usr/sbin/lunard
		cmp root/usr/lib/lunar/update.pem "$dir/update.pem"
		openssl pkey -in "$key" -pubout | cmp - "$dir/update.pem"
		openssl pkeyutl -verify -rawin -pubin -inkey "$dir/update.pem" -in manifest.json -sigfile manifest.sig
		test -z "$(grep -rlF "$(sed -n 2p "$key")" root)"
		root/usr/sbin/lunard --version | grep -F "$version"

		zstd -qd "$base.img.zst" -o disk
		sector=$(sfdisk --json disk | jq '.partitiontable.partitions[] | select(.name == "lunar-a").start')
		cmp -n "$(stat -c %s root.img)" root.img disk 0 $((sector * 512))
		qemu-img compare -f raw -F qcow2 disk "$base.qcow2"
		xorriso -osirrox on -indev "$base.iso" -extract / iso
		find iso -type f -exec cmp -s root.img {} ';' -print | grep .`)
}

func (r builtRelease) checkNoSecret(t *testing.T) {
	r.inspect(t, `tar -xf "$dir/lunar-$version.tar.gz"
		test "$(lunar-*/systemd/deb/version.sh)" = "$version"
		test -z "$(grep -rlF "$(sed -n 2p "$key")" . "$dir")"
		gpg --import "$dir/lunar-archive-keyring.gpg"
		test -z "$(gpg --list-secret-keys)"`)
}

func (r builtRelease) checkARM64(t *testing.T) {
	r.inspect(t, `grep 'arm64 package is only cross-built' "$dir/README.txt"
		package=$dir/apt/$(sed -n 's/^Filename: \(.*lunar_.*\)/\1/p' "$dir/apt/dists/stable/main/binary-arm64/Packages")
		test "$(dpkg-deb -f "$package" Architecture)" = arm64
		dpkg-deb -x "$package" .
		for program in usr/sbin/lunard usr/bin/lunarctl; do readelf -h $program | grep AArch64; done`)
}

func (r builtRelease) checkCSI(t *testing.T) {
	releaseSuitePath(t, "LUNAR_HELM")
	r.inspect(t, `skopeo copy oci-archive:"$(ls "$dir"/lunar-csi-*.oci.tar)" oci:copy:test
		umoci unpack --image copy:test bundle
		chroot bundle/rootfs $(jq -r '.process.args[]' bundle/config.json) --version | grep -F "$version"
		chroot bundle/rootfs /bin/sh -ec 'mkfs.xfs -V; mkfs.ext4 -V; mount -V
			test -s /etc/ssl/certs/ca-certificates.crt'
		"$LUNAR_HELM" lint --strict "$dir"/lunar-csi-*.tgz --set 'image=IMAGE,servers={SERVER},chapSecret=c'
		"$LUNAR_HELM" template "$dir"/lunar-csi-*.tgz --set 'image=IMAGE,servers={SERVER},chapSecret=c' |
			grep 'kind: CSIDriver'
		"$LUNAR_HELM" show chart "$dir"/lunar-csi-*.tgz | grep "^appVersion: .*$version"`)
}

// checkRepository installs by the manual's commands: from damaged copies of the repository, then from an intact copy.
func (r builtRelease) checkRepository(t *testing.T, root string) {
	dev := disk(t)
	m := bootRoot(t, "apt", root, r.dir, "--private-network", "--bind="+dev)
	m.sh("rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*") // the machine has no network
	const fresh = "set -e; rm -rf /srv/* /var/lib/apt/lists/*; cd /srv; cp -r /deb/apt /deb/*.gpg .\n"
	install := "\n" + strings.Join(readme.Commands(t, "development/release.md", "Install from the repository"), "\n")
	install = strings.ReplaceAll(install, "URL", "file:/srv")
	m.expect(false, fresh+"sed -i s/^Label:.*/Label:other/ apt/dists/stable/InRelease"+install, "is not signed")
	m.expect(false, fresh+"echo changed | dd of=$(ls apt/pool/main/*_amd64.deb) seek=999 conv=notrunc"+install,
		"Hash Sum mismatch")
	if out := m.sh(fresh + install); strings.Contains(out, "\nW: ") || strings.Contains(out, "\nWarning: ") {
		t.Errorf("apt warns:\n%s", out)
	}
	for _, name := range []string{"lunar-appliance", "lunar-hypervisor", "lunar-proxmox"} {
		m.sh("cd /tmp && apt-get download " + name + "=" + r.version)
	}
	m.exportDisk(dev)
	m.checkReadable()
}
