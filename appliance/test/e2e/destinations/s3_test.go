package destinations

import (
	"os"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/backupserver"
)

// S3 needs no mount, so these nodes share the machine's kernel, where rclone starts much faster.
func TestS3(t *testing.T) {
	r := openRig(t)
	envFile := r.lab.Path("backup.env")
	r.check(os.WriteFile(envFile, []byte(passwordLine), 0o600))
	r.serve(lab.ClusterConfig{Nodes: 2, Size: 1 << 30}, 256<<20)
	n1, n2 := r.Nodes[0], r.Nodes[1]
	server := backupserver.StartS3WithTLS(t, r.host+":443")
	spec := withShare(server.Spec(r.host), "backups/site a")
	r.check(r.add(n1, "s3", spec))
	r.write(n1, 6)
	r.ctl(n2, "backup run Volume1 --to dest:s3")
	r.write(n1, 210) // rclone uploads it in many parts
	r.ctl(n1, "backup run Volume1 --to dest:s3")
	r.ctl(n1, "backup prune Volume1 --keep 1 --from dest:s3")
	r.ctl(n2, "backup verify --from dest:s3")
	r.readMapped(n2, "s3")
	r.ctl(n1, "schedule create db database --keep 2 --when monthly --encrypt --to dest:s3 --env-file "+envFile)
	r.ctl(n1, "schedule run db")
	r.ctl(n1, "schedule delete db")
	r.ctl(n1, "backup destination remove s3")

	disk, err := r.lab.Loop("new", 1<<30)
	r.check(err)
	rebuilt, err := r.lab.Lunard(r.ctx, lab.Config{Extra: "[storage]\ndevices = ['" + disk.Path + "']\n"})
	r.check(err)
	n := &lab.ClusterNode{Lunard: rebuilt}
	r.ctl(n, "volume add "+disk.Path+" --name Volume1 --format xfs")
	r.check(r.add(n, "old", spec))
	r.ctl(n, "backup restore "+lab.ClusterImage+" --from dest:old --as "+lab.ClusterImage)
	r.check(r.twin.CompareExport(r.ctx, rebuilt, lab.ClusterImage))

	// Root may use a loopback address. TLS works there only if rclone does not bypass the relay.
	r.check(r.add(n, "local", backupserver.StartS3WithTLS(t, "127.0.0.1:9000").Spec("127.0.0.1")))
}

// readMapped maps the newest point, and compares its content.
func (r *rig) readMapped(n *lab.ClusterNode, name string) {
	r.t.Helper()
	began := time.Now()
	m, err := n.API.MapBackup(r.ctx, api.MapBackup{Image: lab.ClusterImage, From: "dest:" + name,
		Allow: []string{"iqn.2008-11.org.linux-kvm"}, NoCHAP: true})
	r.check(err)
	opened := time.Now()
	r.check(lab.Equal(r.ctx, string(r.twin), n.URL(m.Target)))
	r.t.Logf("mapped in %v, and read in %v", opened.Sub(began), time.Since(opened))
	r.check(n.API.UnmapBackup(r.ctx, m.ID, true))
}
