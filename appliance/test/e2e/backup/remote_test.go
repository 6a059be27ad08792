package backup

import (
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// remoteCase is a destination of restic or rclone, whose files end up in a small file system.
type remoteCase struct {
	*singleNode
	dir, envFile string
}

func newRemoteCase(t *testing.T) *remoteCase {
	if !long {
		t.Skip("needs restic and rclone: make suite NAME=backup")
	}
	n := newSingleNode(t, 32*mib)
	_, mount := mountDestination(n.ctx, t, n.lab, 96*mib)
	c := &remoteCase{n, mount.Path, n.lab.Path("backup.env")}
	c.setVariables("export RESTIC_PASSWORD='two words'\r\n")
	t.Setenv("RESTIC_PASSWORD", "two words")
	t.Setenv("HOME", n.lab.Dir)
	return c
}

func (c *remoteCase) setVariables(text string) {
	labtest.Check(c.t, os.WriteFile(c.envFile, []byte(text), 0o600))
}

// serve starts a server of rclone for c.dir.
func (c *remoteCase) serve(protocol string, flags ...string) (server *lab.Process, address string) {
	address = labtest.FreeAddress(c.t)
	server, err := c.lab.Start(append([]string{"rclone", "serve", protocol, c.dir, "--addr", address}, flags...)...)
	labtest.Check(c.t, err)
	labtest.Check(c.t, lab.Poll(time.Minute, func() error {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
		}
		return err
	}))
	return server, address
}

// writeChain writes three points of which two are kept, and restores both. It returns the newest
// file.
func (c *remoteCase) writeChain(to string) string {
	flags := []string{"--env-file", c.envFile, "--keep", "2"}
	c.write("write -P 0 0 32M", "write -P 1 0 8M")
	c.run(to, flags...)
	c.write("write -P 2 4M 20M")
	older, want := c.run(to, flags...), c.export("V/disk.img")
	c.write("write -P 3 1M 256k")
	before := c.deviceReads()
	r := c.run(to, flags...)
	read := c.deviceReads() - before
	c.t.Logf("256KiB changed: the device read %s", api.FormatSize(read))
	points := ctlJSON[[]api.BackupPoint](c.singleNode, "backup", "points", "--from", to, "--env-file", c.envFile)
	if read > mib/2 || len(points) != 2 || !points[0].Images[0].Full {
		c.t.Errorf("%d bytes were read; points: %+v", read, points)
	}
	c.checkRestore(want, "V/disk.img", to, "--env-file", c.envFile, "--point", older.Point.Name)
	c.checkRestore(c.url, "V/disk.img", to, "--env-file", c.envFile)
	return r.Point.Images[0].File
}

// overfill lets a run fail for lack of space, and the next one complete its point.
func (c *remoteCase) overfill(to, message string) {
	var space syscall.Statfs_t
	labtest.Check(c.t, syscall.Statfs(c.dir, &space))
	labtest.Check(c.t, os.WriteFile(c.dir+"/filler", make([]byte, int64(space.Bavail)*space.Bsize), 0o600))
	labtest.Check(c.t, os.WriteFile(c.lab.Path("random"), labtest.RandomBytes(12<<20), 0o600))
	c.write("write -s " + c.lab.Path("random") + " 0 12M")
	c.refused("backup run V --env-file "+c.envFile+" --to "+to, message)
	labtest.Check(c.t, os.Remove(c.dir+"/filler"))
	if r := c.run(to, "--env-file", c.envFile); r.Continued == "" {
		c.t.Errorf("the run did not continue: %+v", r)
	}
	c.checkRestore(c.url, "V/disk.img", to, "--env-file", c.envFile)
}

func (c *remoteCase) loseServer(server *lab.Process, to string) {
	run := "backup run V --timeout 2s --env-file " + c.envFile + " --to " + to
	labtest.Check(c.t, syscall.Kill(server.PID(), syscall.SIGSTOP))
	c.refused(run, "no progress for 2s")
	server.Kill()
	c.refused(run, "destination "+to)
}

func TestResticRepository(t *testing.T) {
	c := newRemoteCase(t)
	to := "restic:" + c.dir
	c.refused("backup run V --env-file "+c.envFile+" --to "+to, "repository")
	runTool(c.ctx, t, "restic", "-r", c.dir, "init")
	file, restored := c.writeChain(to), t.TempDir()
	t.Setenv("RESTIC_REPOSITORY", c.dir)
	runTool(c.ctx, t, "sh", "-ec", `for id in $(restic list snapshots -q); do restic restore $id --target $0; done`, restored)
	c.compare(c.url, filepath.Join(restored, filepath.Base(file)))
	if files, _ := os.ReadDir(restored); len(files) != 5 { // the catalog; two images, each with a setup
		t.Errorf("the repository holds %v", files)
	}
	c.overfill(to, "is full")
	c.setVariables("RESTIC_PASSWORD=wrong")
	c.refused("backup points --env-file "+c.envFile+" --from "+to, "wrong password")
}

func TestResticServer(t *testing.T) {
	c := newRemoteCase(t)
	server, address := c.serve("restic")
	repository := "rest:http://" + address + "/"
	runTool(c.ctx, t, "restic", "-r", repository, "init")
	c.setVariables("RESTIC_PASSWORD=two words\nRESTIC_REPOSITORY=" + repository)
	c.writeChain("restic:")
	c.loseServer(server, "restic:")
}

func TestRcloneFolder(t *testing.T) {
	c := newRemoteCase(t)
	to := "rclone:" + c.dir
	c.refused("backup run V --env-file "+c.envFile+" --to "+to+"/missing", "not found")
	c.compare(c.url, filepath.Join(c.dir, c.writeChain(to)))
	c.overfill(to, "is full")
}

func TestRcloneSFTP(t *testing.T) {
	c := newRemoteCase(t)
	server, address := c.serve("sftp", "--user", "me", "--pass", "secret")
	host, port, _ := net.SplitHostPort(address)
	config := "[far]\ntype = sftp\nuser = me\nhost = " + host + "\nport = " + port + "\npass = " + runTool(c.ctx, t, "rclone", "obscure", "secret")
	labtest.Check(t, os.WriteFile(c.lab.Path("rclone.conf"), []byte(config), 0o600))
	c.setVariables("RCLONE_CONFIG=" + c.lab.Path("rclone.conf"))
	c.compare(c.url, filepath.Join(c.dir, c.writeChain("rclone:far:")))
	c.loseServer(server, "rclone:far:")
}
