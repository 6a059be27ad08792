package image

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// mirrorScript sets up a signed archive, and a copy of the build's scripts that locks version 1 of its package
// "tool". Version 2 then replaces version 1, which only the snapshot keeps.
const mirrorScript = `
export GNUPGHOME=$(mktemp -d)
trap 'gpgconf --kill gpg-agent; rm -rf $GNUPGHOME' EXIT
gpg -q --batch --passphrase '' --quick-generate-key archive ed25519
gpg --export >keys.gpg
mkdir -p debian/pool images tree/DEBIAN
chmod 755 tree/DEBIAN
ln -s debian debian-security
cp "$IMAGES"/{lock,packages.sh} images/
printf '%s\n' tool kernel:linux loader:linux-image-1 firmware:linux-image-1 >images/packages.list
package() {
	printf "Package: $1\nVersion: $2\nArchitecture: all\nMaintainer: test\nDescription: test\n$3" >tree/DEBIAN/control
	dpkg-deb -b tree debian/pool
}
publish() (
	cd debian
	for name in trixie{,-updates,-security}; do
		mkdir -p dists/$name/main/binary-amd64
		apt-ftparchive packages pool >dists/$name/main/binary-amd64/Packages
		apt-ftparchive -o APT::FTPArchive::Release::Suite=$name release dists/$name | gpg --clearsign >InRelease
		mv InRelease dists/$name/
	done
)
package linux-image-1 1 'Essential: yes\n'
package linux 1 'Depends: linux-image-1\n'
package tool 1 ''
publish
images/lock
old=snapshot/debian/$(date -u -d @$(sed -n 's/^epoch //p' images/packages.lock) +%Y%m%dT%H%M%SZ)/pool
mkdir -p $old
mv debian/pool/tool_1_all.deb $old/
package tool 2 ''
publish`

const fetchScript = `
here=$PWD/images cache=$(mktemp -d -p "$PWD")
die() { echo "$*" && exit 1; }
. images/packages.sh
fetch_packages
unpack base "$cache/root"
locked base`

// TestSupersededPackage gets the locked packages from an archive that has replaced one of them.
func TestSupersededPackage(t *testing.T) {
	requireImage(t) // for the build's tools
	dir := t.TempDir()
	mux := http.NewServeMux()
	mux.Handle("/", http.FileServer(http.Dir(dir)))
	mux.HandleFunc("/closed/", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	mux.HandleFunc("/empty/", func(http.ResponseWriter, *http.Request) {})
	server := httptest.NewServer(mux)
	defer server.Close()
	images, err := filepath.Abs("../../../../images")
	labtest.Check(t, err)
	bash := func(script string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", script)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "IMAGES="+images, "MIRROR="+server.URL, "SNAPSHOT="+server.URL+"/none",
			"KEYRING="+dir+"/keys.gpg", "LOCKED=", "LC_ALL=C")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := bash(mirrorScript); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	successor, err := os.ReadFile(dir + "/debian/pool/tool_2_all.deb")
	labtest.Check(t, err)
	for _, c := range []struct {
		setting, want string
		ok, notice    bool
	}{
		{"", fmt.Sprintf("tool_2_all.deb %d %x", len(successor), sha256.Sum256(successor)), true, true},
		{"SNAPSHOT=$MIRROR/snapshot", "tool_1_all.deb", true, false},
		{"LOCKED=1", "no longer serves tool_1_all.deb", false, false},
		{"KEYRING=/usr/share/keyrings/debian-archive-keyring.gpg", "is not signed", false, false},
		{"MIRROR=$MIRROR/closed", "HTTP status 403", false, false},
		{"MIRROR=$MIRROR/empty", "does not have the checksum", false, false},
	} {
		out, err := bash(c.setting + fetchScript)
		if (err == nil) != c.ok || !strings.Contains(out, c.want) || strings.Contains(out, "NOTICE") != c.notice {
			t.Errorf("want %+v, got %v\n%s", c, err, out)
		}
	}
}
