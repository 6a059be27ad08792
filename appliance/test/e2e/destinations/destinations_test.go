package destinations

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/backupserver"
)

func withShare(s api.DestinationSpec, share string) api.DestinationSpec { s.Share = share; return s }

func withLogin(s api.DestinationSpec, user, secret string) api.DestinationSpec {
	s.User, s.Secret = user, secret
	return s
}

// One node adds each destination, and the other node uses it. A new cluster then restores from each.
func TestShares(t *testing.T) {
	r := newRig(t, 2)
	n1, n2 := r.Nodes[0], r.Nodes[1]
	nfs := backupserver.StartNFS(t, r.host+":2049").Spec(r.host)
	specs := map[string]api.DestinationSpec{
		"nfs": nfs,
		"smb": backupserver.StartSMB(t, r.host+":445").Spec(r.host),
	}
	r.write(n1, 6)
	for name, spec := range specs {
		r.check(r.add(n1, name, spec))
		r.ctl(n2, "backup run Volume1 --to dest:"+name)
	}
	r.write(n1, 4) // enough for the prune to merge the two files
	for name := range specs {
		r.ctl(n1, "backup run Volume1 --to dest:"+name)
		r.ctl(n1, "backup prune Volume1 --keep 1 --from dest:"+name)
		r.ctl(n2, "backup verify --read all --from dest:"+name)
		if points, err := n2.API.BackupPoints(r.ctx, "dest:"+name, "", ""); err != nil || len(points) != 1 {
			t.Errorf("%s has %+v, %v", name, points, err)
		}
	}
	r.ctl(n1, "schedule create nightly backup Volume1 --keep 2 --when monthly --to dest:nfs")
	r.ctl(n1, "schedule run nightly")
	r.wantFailure(n2.Script(r.ctx, "backup destination remove nfs"), "in use by schedule nightly")
	r.ctl(n1, "schedule delete nightly")
	r.ctl(n2, "backup destination remove nfs")
	r.wantFailure(n1.Script(r.ctx, "backup run Volume1 --to dest:nfs"), "no destination has this name")

	const saveDatabase = "schedule create db database --keep 2 --when monthly --to dest:smb"
	r.wantFailure(n1.Script(r.ctx, saveDatabase+" --unencrypted"), "must be encrypted")
	const setPassword = "mkdir -p /etc/lunar; umask 077; echo " + passwordLine + " >/etc/lunar/backup.env"
	r.shell(n1, setPassword)
	r.shell(n2, setPassword)
	r.ctl(n1, saveDatabase+" --encrypt")
	r.ctl(n1, "schedule run db")
	r.checkNoSecrets(n1)
	r.awaitNoMounts(n1)

	r.rebuild(n1)
	for name, spec := range specs {
		r.check(r.add(n1, "old-"+name, spec))
		r.restore(n1, "old-"+name, r.twin)
	}
	r.check(n1.Stop())
	r.shell(n1, setPassword)
	r.shell(n1, r.lab.Bin+"/lunarctl cluster restore newest --force --from dest:old-smb --config "+n1.ConfigPath)
	r.check(n1.Start(r.ctx))
	r.ctl(n1, "backup points --from dest:smb")
}

// No node has a backup.env. The passphrase alone opens the backups and the database after the cluster is lost.
func TestPassphrase(t *testing.T) {
	r := newRig(t, 2)
	n1, n2 := r.Nodes[0], r.Nodes[1]
	spec := backupserver.StartSMB(t, r.host+":445").Spec(r.host)
	encrypted := spec
	encrypted.Passphrase = "a s3cret # passphrase"
	r.check(r.add(n1, "smb", encrypted))
	r.write(n1, 1)
	r.ctl(n2, "backup run Volume1 --to dest:smb")
	r.ctl(n2, "schedule create db database --keep 2 --when monthly --encrypt --to dest:smb")
	r.ctl(n2, "schedule run db")
	r.ctl(n2, "backup verify --read all --from dest:smb")
	r.checkNoSecrets(n1)

	r.rebuild(n1)
	restore := "backup restore " + lab.ClusterImage + " --as Volume1/refused.img --from dest:"
	r.check(r.add(n1, "none", spec))
	r.wantFailure(n1.Script(r.ctx, restore+"none"), "need a passphrase")
	spec.Passphrase = "a mistyped s3cret"
	r.check(r.add(n1, "wrong", spec))
	r.wantFailure(n1.Script(r.ctx, restore+"wrong"), "the passphrase does not decrypt")
	r.check(r.add(n1, "old", encrypted))
	r.restore(n1, "old", r.twin)
	r.check(n1.Stop())
	r.shell(n1, r.lab.Bin+"/lunarctl cluster restore newest --force --from dest:old --config "+n1.ConfigPath)
	r.check(n1.Start(r.ctx))
	r.ctl(n1, "backup points --from dest:smb")
}

func (r *rig) checkNoSecrets(n *lab.ClusterNode) {
	shown := r.ctl(n, "--json backup destination list") + r.ctl(n, "log --audit") + r.ctl(n, "log") + n.Log()
	stored := r.shell(n, "grep -rl s3cret /var/lib/lunar-lab /run/agent.log || [ $? = 1 ]")
	if strings.Contains(shown, "s3cret") || stored != "" {
		r.t.Errorf("a secret is shown, or stored in %q", stored)
	}
}

// rebuild destroys the cluster and its volume, and starts one node anew with an empty volume.
func (r *rig) rebuild(n *lab.ClusterNode) {
	for _, node := range r.Nodes {
		node.Host.PowerOff()
	}
	r.check(n.Host.PowerOn(r.ctx))
	r.shell(n, "rm -rf /var/lib/lunar-lab/*; dd if=/dev/zero bs=1M count=4 conv=fsync of="+n.Path.Path)
	r.check(n.Start(r.ctx))
	r.ctl(n, "volume add "+n.Path.Path+" --name Volume1 --format xfs")
}

func TestFailuresNameTheirCause(t *testing.T) {
	r := newRig(t, 1)
	n := r.Nodes[0]
	nfsServer, s3Server := backupserver.StartNFS(t, r.host+":20490"), backupserver.StartS3WithTLS(t, r.host+":9000")
	nfs, smb, s3 := nfsServer.Spec(r.host), backupserver.StartSMB(t, r.host+":4450").Spec(r.host), s3Server.Spec(r.host)
	untrusted := s3
	untrusted.CA = ""
	// Valid credentials on the node must not replace those of the destination.
	r.shell(n, "mkdir -p /etc/lunar; echo RCLONE_S3_SECRET_ACCESS_KEY="+s3.Secret+" >/etc/lunar/backup.env")
	for cause, spec := range map[string]api.DestinationSpec{
		"does not export /missing":       withShare(nfs, "/missing"),
		"root squash":                    withShare(nfs, "/squashed"),
		"is read-only":                   withShare(nfs, "/readonly"),
		"password is wrong":              withLogin(smb, smb.User, "wrong s3cret"),
		"has no share or folder missing": withShare(smb, "missing"),
		"no share or folder backups/x":   withShare(smb, "backups/x"),
		"denied by the SMB server":       withShare(smb, "readonly"),
		"the secret key is wrong":        withLogin(s3, s3.User, "wrong-s3cret"),
		"the access key is unknown":      withLogin(s3, "nobody", s3.Secret),
		"has no bucket missing":          withShare(s3, "missing/folder"),
		"private CA":                     untrusted,
	} {
		r.wantFailure(r.add(n, "bad", spec), cause)
	}
	if all, err := n.API.BackupDestinations(r.ctx); err != nil || len(all) > 0 {
		t.Errorf("stored: %+v, %v", all, err)
	}
	if _, err := os.Stat(filepath.Join(s3Server.Dir, "../missing")); err == nil {
		t.Error("the missing bucket was created")
	}
	r.check(r.add(n, "nas", withShare(nfs, "/readonly"), "--force"))
	r.ctl(n, "backup points --from dest:nas")
	r.wantFailure(r.add(n, "nas", nfs), "already exists")
	r.check(r.add(n, "nas", nfs, "--replace"))
	r.check(r.add(n, "nas", nfs))
	r.check(r.add(n, "files", withLogin(smb, `WORKGROUP\root`, smb.Secret)))
	if left, err := os.ReadDir(nfsServer.Dir); err != nil || len(left) > 0 {
		t.Errorf("the tests have left %v, %v", left, err)
	}

	// lunard now sees only the empty mount point, and could write there.
	r.check(n.Stop())
	r.shell(n, "touch /run/private")
	r.check(n.StartServing(r.ctx, lab.ClusterTarget))
	r.wantFailure(n.Script(r.ctx, "backup run Volume1 --to dest:nas"), "not mounted")

	late, err := r.StartNonMember(r.ctx, 0)
	r.check(err)
	token, err := n.API.NewToken(r.ctx, api.NewToken{})
	r.check(err)
	r.ctl(late, "cluster join "+r.Network.Address(1).String()+" --token "+token.Token)
	r.ctl(late, "backup points --from dest:files")
	r.shell(late, "rm $(command -v mount.nfs rclone)") // in the kernel's own overlay
	r.wantFailure(r.add(n, "bad", nfs), "on n2: the NFS client mount.nfs is not installed")
	r.wantFailure(r.add(n, "bad", s3), "failed on n2: rclone is not installed")
	r.awaitNoMounts(n)
}

func TestSMBInClearTextNeedsConsent(t *testing.T) {
	r := newRig(t, 1)
	n := r.Nodes[0]
	add := func(spec api.DestinationSpec) error {
		_, err := n.API.AddBackupDestination(r.ctx, spec)
		return err
	}
	encrypting := backupserver.StartSMB(t, r.host+":445").Spec(r.host)
	encrypting.Name = "encrypting"
	encrypting.Unencrypted = false
	r.check(add(encrypting))

	const refusal = "does not offer SMB 3 encryption"
	spec := backupserver.StartSMBWithoutEncryption(t, r.host+":4450").Spec(r.host)
	spec.Unencrypted = false
	r.wantFailure(add(spec), refusal)
	spec.Force = true // the result is that of a server that has stopped encrypting
	r.check(add(spec))
	r.wantFailure(n.Script(r.ctx, "backup run Volume1 --to dest:backups"), refusal)
	spec.Force = false
	r.wantFailure(r.add(n, spec.Name, spec), "already exists")
	r.check(r.add(n, spec.Name, spec, "--replace"))
	r.ctl(n, "backup points --from dest:backups")

	spec.Name = "passphrase"
	spec.Passphrase = "a s3cret passphrase"
	r.check(add(spec))
	spec.Passphrase = "" // the stored passphrase remains
	spec.Replace = true
	r.check(add(spec))
	r.awaitNoMounts(n)
}

// A reader closes the old catalog only after a prune has deleted that catalog.
func TestPruneAwaitsPendingSMBDeletion(t *testing.T) {
	r := newRig(t, 1)
	n, spec := r.Nodes[0], backupserver.StartSMB(t, r.host+":445").Spec(r.host)
	_, err := n.Host.Shell(r.ctx, `mkdir /run/nas
		mount -i -t cifs "//$1/backups" /run/nas -o "username=$2,password=$3,ip=$1"`, r.host, spec.User, spec.Secret)
	r.check(err)
	for range 2 {
		r.write(n, 1)
		r.ctl(n, "backup run Volume1 --to /run/nas")
	}
	r.shell(n, `exec 3<"$(ls /run/nas/*/catalog-* | tail -1)"; sleep 4 >/dev/null 2>&1 &`)
	r.ctl(n, "backup prune Volume1 --keep 1 --from /run/nas")
	if files := strings.Fields(r.shell(n, "ls /run/nas/*/catalog-* /run/nas/*/*.qcow2")); len(files) != 2 {
		t.Errorf("the prune has left %q", files)
	}
	r.ctl(n, "backup verify --read all --from /run/nas")
}

// A prune replaces the newest file, which a reader has open. Samba refuses that only within one connection, so the
// prune uses the reader's mount.
func TestMergeOverOpenSMBFile(t *testing.T) {
	r := newRig(t, 1)
	n, spec := r.Nodes[0], backupserver.StartSMB(t, r.host+":445").Spec(r.host)
	r.check(r.add(n, "smb", spec))
	for range 2 {
		r.write(n, 1)
		r.ctl(n, "backup run Volume1 --to dest:smb")
	}
	_, err := n.Host.Shell(r.ctx, `mkdir /run/nas
		mount -i -t cifs "//$1/backups" /run/nas -o "username=$2,password=$3,ip=$1"
		exec 3<"$(ls -t /run/nas/*/*.qcow2 | head -1)"
		sleep 600 >/dev/null 2>&1 & echo $! >/run/reader`, r.host, spec.User, spec.Secret)
	r.check(err)
	const prune = "backup prune Volume1 --keep 1 --from "
	r.wantFailure(n.Script(r.ctx, prune+"/run/nas"), "has it open")
	r.shell(n, "ls /run/nas/*/*.staged")
	r.shell(n, "kill $(cat /run/reader); until umount /run/nas; do sleep 0.2; done")
	r.restore(n, "smb", r.twin)
	r.ctl(n, prune+"dest:smb")
	r.ctl(n, "backup verify --read all --from dest:smb")
	r.restore(n, "smb", r.twin)
}

func TestNFSHasOneWriter(t *testing.T) {
	r := newRig(t, 1)
	n, spec := r.Nodes[0], backupserver.StartNFS(t, r.host+":2049").Spec(r.host)
	r.wantFailure(r.add(n, "v3", withShare(spec, "/v3")), "over NFS 4")
	r.check(r.add(n, "nfs", spec))
	const run = "backup run Volume1 --to dest:nfs"
	r.ctl(n, run)
	r.shell(n, "mkdir /run/nas; mount.nfs "+r.host+":/backups /run/nas -n -o vers=4,nosharecache")
	out := r.shell(n, "exec 3<>$(ls /run/nas/*/.lock); flock 3; ! "+r.lab.Bin+"/lunarctl "+run+
		" --timeout 30s 2>&1")
	if !strings.Contains(out, "another backup") {
		t.Errorf("with the lock held through another mount: %s", out)
	}
	// With its default timeout, a backup waits for the lock.
	r.shell(n, "exec 3<>$(ls /run/nas/*/.lock); flock 3; sleep 20 & exec 3>&-; "+r.lab.Bin+"/lunarctl "+run)
	r.shell(n, "umount /run/nas")
	r.ctl(n, run)
}
