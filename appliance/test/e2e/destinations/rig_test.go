package destinations

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/shares"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// daemonScript starts the agent once per boot, and lunard in a mount namespace like that of lunard.service: mounts
// propagate into it, and the folder of the mount points is read-only. /run/private turns both off.
const daemonScript = `#!/bin/sh -e
export LUNAR_MACHINE_SOCKET=/run/lunar-machine.sock
if [ ! -e $LUNAR_MACHINE_SOCKET ]; then
	mkdir %[2]s
	mount --make-shared /run
	setsid %[1]s/lunarctl system agent >/run/agent.log 2>&1 &
	echo $! >/run/agent.pid
	until [ -e $LUNAR_MACHINE_SOCKET ]; do sleep 0.2; done
fi
[ ! -e /run/private ] || exec unshare --mount %[1]s/lunard "$@"
exec unshare --mount --propagation slave sh -ec 'mount -o bind,ro %[2]s %[2]s; exec "$@"' sh %[1]s/lunard "$@"
`

const passwordLine = "LUNAR_BACKUP_PASSWORD=a-long-password"

// rig is a cluster that serves one image.
type rig struct {
	*lab.Cluster
	t     *testing.T
	ctx   context.Context
	lab   *lab.Lab
	host  string       // the address at which the nodes reach the servers
	twin  lab.TwinFile // has the image's content
	round int
}

func openRig(t *testing.T) *rig {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("run by `make suite NAME=install`")
	}
	r := &rig{t: t}
	r.ctx, r.lab = labtest.Open(t, 15*time.Minute, "linux.uml", "mount.nfs", "rclone")
	return r
}

// newRig gives each node a kernel and an agent.
func newRig(t *testing.T, nodes int) *rig {
	r := openRig(t)
	bin := r.lab.Path("bin")
	r.check(os.Mkdir(bin, 0o700))
	r.check(os.Symlink(filepath.Join(r.lab.Bin, "lunarctl"), bin+"/lunarctl"))
	r.check(os.WriteFile(bin+"/lunard", fmt.Appendf(nil, daemonScript, r.lab.Bin, shares.Root), 0o700))
	r.serve(lab.ClusterConfig{OwnKernels: true, Nodes: nodes, Size: 1 << 30, Bin: bin}, 16<<20)
	return r
}

func (r *rig) serve(config lab.ClusterConfig, imageSize int64) {
	var err error
	r.Cluster, err = r.lab.Cluster(r.ctx, config)
	r.check(err)
	r.check(r.Serve(r.ctx, imageSize))
	r.host = r.Network.Address(254).String()
	r.twin, err = r.lab.NewTwin("twin", imageSize)
	r.check(err)
}

func (r *rig) check(err error) { r.t.Helper(); labtest.Check(r.t, err) }

func (r *rig) ctl(n *lab.ClusterNode, line string) string {
	r.t.Helper()
	out, err := n.Ctl(r.ctx, strings.Fields(line)...)
	r.check(err)
	return out
}

func (r *rig) shell(n *lab.ClusterNode, script string) string {
	r.t.Helper()
	out, err := n.Host.Shell(r.ctx, script)
	r.check(err)
	return out
}

func (r *rig) wantFailure(err error, cause string) {
	r.t.Helper()
	r.t.Log(err)
	if err == nil || !strings.Contains(err.Error(), cause) || strings.Contains(err.Error(), "s3cret") {
		r.t.Errorf("got %v; want %q, and no secret", err, cause)
	}
}

// add adds a destination with lunarctl.
func (r *rig) add(n *lab.ClusterNode, name string, s api.DestinationSpec, flags ...string) error {
	address := map[string]string{
		api.DestinationNFS: s.Server + ":" + s.Share,
		api.DestinationSMB: "//" + s.Server + "/" + s.Share,
		api.DestinationS3:  s.Server + "/" + s.Share,
	}[s.Type]
	if s.CA != "" {
		r.check(os.WriteFile(r.lab.Path("ca.pem"), []byte(s.CA), 0o600))
		flags = append(flags, "--ca-file", r.lab.Path("ca.pem"))
	}
	if s.Passphrase == "" {
		flags = append(flags, "--unencrypted")
	} else {
		r.round++
		file := r.lab.Path(fmt.Sprint("passphrase", r.round))
		r.check(os.WriteFile(file, []byte(s.Passphrase+"\r\n"), 0o600))
		flags = append(flags, "--passphrase-file", file)
	}
	args := append([]string{"backup", "destination", "add", name, address, "--user", s.User}, flags...)
	_, err := n.CtlInput(r.ctx, s.Secret+"\r\n", args...)
	return err
}

// write lets a host overwrite that many MiB of the image with new data.
func (r *rig) write(n *lab.ClusterNode, mib int) {
	r.t.Helper()
	r.round++
	data := r.lab.Path("data")
	r.check(os.WriteFile(data, labtest.RandomBytes(mib<<20), 0o600))
	r.check(r.twin.Do(r.ctx, n.URL(lab.ClusterTarget), fmt.Sprintf("write -s %s %dk %dM", data, r.round*68, mib)))
}

// restore restores the newest point beside the image, and compares its content.
func (r *rig) restore(n *lab.ClusterNode, name string, want lab.TwinFile) {
	r.t.Helper()
	r.round++
	image := fmt.Sprintf("Volume1/restored%d.img", r.round)
	r.ctl(n, "backup restore "+lab.ClusterImage+" --from dest:"+name+" --as "+image)
	r.shell(n, fmt.Sprintf("%s/lunarctl image export %s - | cmp - %s", r.lab.Bin, image, r.snapshotOf(want)))
	r.ctl(n, "image delete --force "+image)
}

// snapshotOf copies a file to a new name, of which no node has cached anything.
func (r *rig) snapshotOf(f lab.TwinFile) string {
	copied, err := f.Copy(r.ctx, fmt.Sprint("expected", r.round))
	r.check(err)
	return string(copied)
}

func (r *rig) awaitNoMounts(n *lab.ClusterNode) {
	r.t.Helper()
	eventually.True(r.t, "the removal of all mounts", func() bool { return r.shell(n, "ls "+shares.Root) == "" })
}
