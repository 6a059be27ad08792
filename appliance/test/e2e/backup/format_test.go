package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
)

const passwordLine = "LUNAR_BACKUP_PASSWORD='a long password'\n"

// checkEncrypted lets qemu-img check a file in a folder, and compare it with the LUN.
func (n *singleNode) checkEncrypted(file string) {
	n.t.Helper()
	const script = `cd "$(dirname "$1")"; secret='secret,id=key,data=a long password'
		image=driver=qcow2,file.driver=luks,file.key-secret=key,file.file.filename=$(basename "$1")
		qemu-img check --object "$secret" --image-opts "$image"
		qemu-img convert --object "$secret" --image-opts "$image" "$2"`
	raw := filepath.Join(n.t.TempDir(), "raw")
	runTool(n.ctx, n.t, "sh", "-ec", script, "sh", file, raw)
	n.compare(n.url, raw)
}

func TestScheduleCompressesAndEncrypts(t *testing.T) {
	n, to := newSingleNode(t, 16*mib), t.TempDir()
	env := n.lab.Path("backup.env")
	setVariables := func(text string) { labtest.Check(t, os.WriteFile(env, []byte(text), 0o600)) }
	create := "schedule create s backup V --when @yearly --keep 1 --compress --encrypt --to " + to + " --env-file " + env
	setVariables("")
	n.refused(create, "need a password")
	n.refused("schedule create s trim V --when @yearly --encrypt", "only a backup")
	setVariables(passwordLine)
	n.write("write -P 1 0 12M")
	plain := ctlJSON[api.BackupRun](n, "backup", "run", "V", "--to", t.TempDir(), "--env-file", env)
	if !strings.Contains(strings.Join(plain.Warnings, ""), "not encrypted") {
		t.Errorf("a password is set in vain: %+v", plain)
	}
	n.script(create)
	if first := n.run(to+"/", "--env-file", env, "--full").Point.Images[0]; !strings.HasSuffix(first.File, ".luks") {
		t.Fatalf("a run by hand ignores the schedule's --encrypt: %+v", first)
	}
	n.script("backup delete V --all --force --from "+to+" --env-file "+env, "schedule run s")
	n.write("write -P 2 1M 4k", "discard 4M 1M")
	file := n.run(to, "--env-file", env).Point.Images[0]
	full := ctlJSON[[]api.BackupPoint](n, "backup", "points", "--from", to, "--env-file", env)[0].Images[0]
	if file.Full || !strings.HasSuffix(full.File, ".luks") || full.Stored > mib {
		t.Errorf("%+v on %+v", file, full)
	}
	n.checkEncrypted(filepath.Join(to, file.File))
	n.checkRestore(n.url, "V/disk.img", to, "--env-file", env)

	setVariables("LUNAR_BACKUP_PASSWORD=another long password")
	for _, line := range []string{"backup run V --to", "backup restore V/disk.img --from", "schedule set s --to"} {
		n.refused(line+" "+to+" --env-file "+env, "the password does not decrypt")
	}

	setVariables(passwordLine)
	from := " --from " + to + " --env-file " + env
	n.script("backup verify --read 100%"+from, "backup prune V --keep 1"+from, "schedule delete s",
		"backup delete V --all --force"+from)
	if left, err := os.ReadDir(to); len(left) > 0 || err != nil {
		t.Errorf("%v is left: %v", left, err)
	}
}

func TestRcloneCompressesAndEncrypts(t *testing.T) {
	c := newRemoteCase(t)
	c.setVariables(passwordLine)
	to := "rclone:" + c.dir
	c.write("write -P 1 0 8M")
	c.run(to, "--env-file", c.envFile, "--compress", "--encrypt", "--keep", "2")
	c.checkEncrypted(filepath.Join(c.dir, c.writeChain(to)))
}
