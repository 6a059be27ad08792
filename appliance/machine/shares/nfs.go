package shares

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"lunar/appliance/api"
)

// nosharecache keeps a forced unmount from aborting the requests of other mounts of the export. softerr reports a
// timeout as such, and not as an I/O error.
//
// vers=4 excludes NFS 3, whose locks would need rpc.statd. Without a lock, a node that has dropped out of the cluster
// and its successor can write the same NAME.part. One verifies the file and renames it over a restore point's file, and
// the other then truncates it through its open handle. TestNFSHasOneWriter shows the lock.
const nfsOptions = "nosuid,nodev,noexec,nosharecache,vers=4,softerr,retry=0"

// mountNFS lets mount.nfs negotiate the minor version.
func mountNFS(ctx context.Context, s Share, at string) error {
	host := s.Address.Addr().String()
	if s.Address.Addr().Is6() {
		host = "[" + host + "]"
	}
	options := fmt.Sprintf("%s,port=%d", nfsOptions, s.Address.Port())
	cmd := exec.CommandContext(ctx, "mount.nfs", host+":"+s.Path, at, "-n", "-o", options)
	cmd.Env = []string{"LC_ALL=C"}
	output, err := cmd.CombinedOutput()
	message := strings.Join(strings.Fields(string(output)), " ")
	switch {
	case err == nil:
		return nil
	case errors.Is(err, exec.ErrNotFound):
		return api.Errorf(api.Refused, "the NFS client mount.nfs is not installed").WithHint("apt install nfs-common")
	case strings.Contains(message, "No such device"):
		return missingModule("nfs")
	case strings.Contains(message, "not supported"):
		return api.Errorf(api.Refused, "NFS server %s does not export %s over NFS 4", s.Host, s.Path).
			WithHint("enable NFS 4 on the server, or use SMB; Lunar cannot lock its backups on NFS 3")
	case strings.Contains(message, "No such file or directory"), strings.Contains(message, "access denied"):
		// NFS 4 hides a forbidden export.
		return api.Errorf(api.Refused, "NFS server %s does not export %s to this node over NFS 4", s.Host, s.Path).
			WithHint("check the path, and that the export allows the address of every node")
	}
	return api.Errorf(api.Unavailable, "cannot mount %s:%s: %v: %.500s", s.Host, s.Path, err, message)
}

func missingModule(name string) error {
	return api.Errorf(api.Refused, "the kernel module %s is not installed", name)
}
