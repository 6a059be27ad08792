package backup

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
)

// harms are the ways in which a stored file goes bad.
var harms = []struct {
	name  string
	quick bool // a listing with lengths shows it
	do    func(file string) error
}{
	{"rot", false, func(file string) error {
		data, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		data[len(data)/2] ^= 1
		return os.WriteFile(file, data, 0o600)
	}},
	{"cut short", true, func(file string) error { return os.Truncate(file, mib/2) }},
	{"gone", true, os.Remove},
}

// largeFiles returns the files below dir that hold an image's data.
func largeFiles(t *testing.T, dir string) map[string]bool {
	found := map[string]bool{}
	labtest.Check(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Size() >= mib {
			found[path] = true
		}
		return err
	}))
	return found
}

// checkVerify harms a new copy in each way. The verification must name it, and the next run replace it.
func (n *singleNode) checkVerify(to, dir string, listsLengths bool, flags string) {
	verify := "backup verify V --from " + to + flags
	for _, harm := range harms {
		n.t.Log(harm.name)
		labtest.Check(n.t, os.WriteFile(n.lab.Path("random"), labtest.RandomBytes(2<<20), 0o600))
		n.write("write -s " + n.lab.Path("random") + " 0 2M")
		before := largeFiles(n.t, dir)
		n.script("backup run V --keep 1 --full --to "+to+flags, verify, verify+" --read all")
		for file := range largeFiles(n.t, dir) {
			if !before[file] {
				labtest.Check(n.t, cmp.Or(os.Chmod(file, 0o600), harm.do(file)))
			}
		}
		if !harm.quick || !listsLengths {
			n.script(verify)
			n.refused(verify+" --read all", "V/disk.img cannot be restored from point")
		}
		n.refused(verify, "V/disk.img cannot be restored from point")
		n.write("write -P 7 0 2M") // restic takes data for stored that is in a damaged pack
		args := append([]string{"backup", "run", "V", "--keep", "1", "--to", to}, strings.Fields(flags)...)
		if r := ctlJSON[api.BackupRun](n, args...); !r.Point.Images[0].Full {
			n.t.Fatalf("%+v", r)
		}
		n.script(verify + " --read all")
		n.checkRestore(n.url, "V/disk.img", to, strings.Fields(flags)...)
	}
}

func TestVerifyFolder(t *testing.T) {
	n, dir := newSingleNode(t, 8*mib), t.TempDir()
	n.refused("backup verify --from "+dir, "no restore point")
	n.checkVerify(dir, dir, true, "")
}

func TestVerifyRclone(t *testing.T) {
	c := newRemoteCase(t)
	c.checkVerify("rclone:"+c.dir, c.dir, true, " --env-file "+c.envFile)
}

func TestVerifyRestic(t *testing.T) {
	c := newRemoteCase(t)
	to, flags := "restic:"+c.dir, " --env-file "+c.envFile
	runTool(c.ctx, t, "restic", "-r", c.dir, "init")
	c.checkVerify(to, c.dir, false, flags)
	c.setVariables("RESTIC_PASSWORD=wrong")
	c.refused("backup verify --read all --from "+to+flags, "wrong password")
}
