// Package backup copies the state of images at one instant to another place, and restores it.
//   - service.go, backup.go: `lunarctl backup`, and the life of one backup
//   - backup_hold.go, backup_coordinator.go: its record in the cluster, its calls to the
//     coordinator
//   - run.go, run_point.go, restore.go: backups that Lunar writes itself, through package archive
//   - delete.go, cleanup.go: deleting and pruning those; owner.go: which cluster may
//   - backup_nbd.go, backup_changes.go, backup_tls.go: serving it, with its changed blocks
//   - mappings.go, mapped_*.go, pins.go: a restore point as a temporary LUN, and keeping a point
//   - backup_sweep.go: removing what an interrupted backup left
//
// # Success means restorable
//
// A run that has omitted an image, or builds on something that could not be read, does not report "ok". It saves what
// it can, names the rest, and raises an alert. Package archive has the rules for damage and retention.
//
// The status reports images whose newest good copy is too old, or that no schedule covers, without contacting the
// destination. Whatever reads a catalog stores the time of each image's newest good copy in one record per schedule,
// under a hash of the path, for the records.MaxAgedImages oldest copies.
//
// An image's I/O error fails the whole run once; if the error recurs, that image is skipped.
//
// # Restores
//
// A restore in place is one rename. The verified copy stays beside the image until the coordinator gives it the image's
// identity and name, which the coordinator refuses while any node has the image open. The old content becomes a
// snapshot under the same lock, and so lacks no write. The nodes close the image's LUNs under a short lease, so the
// death of the restoring node leaves no LUN closed.
//
// A restore point also holds the volume's setup: identities, provisioning, targets, LUN numbers, access rules, hooks
// and schedules. The file setup-POINT.json has its own checksum, and contains secrets only in an encrypted backup. A
// target is restored in one transaction with its access rules, and every release closes a target that requires CHAP but
// has no secret. Restored hooks and schedules are stored under a key from which no release runs anything, until the
// administrator approves exactly what was shown.
//
// The restore of a volume runs its checks first, and marks each image before it names the image. The same command can
// therefore continue after an interruption, and never mistakes an unrelated image for its own.
//
// If the node dies during the swap of a restore in place, the LUNs return after about 20 seconds, and a partial copy is
// deleted within 10 minutes. The LUNs work while the command waits for its snapshot to finish; it warns after 10
// minutes without progress.
//
// Among images with the same identity, Lunar prefers the given path, then the mapped image, then the original file.
//
// Each moved disk returns once, with its LUNs, on the volume with its newest copy. If its path is taken, the name gets
// an NAA suffix.
//
// # Encryption
//
// qemu-img alone must be able to restore a compressed and encrypted backup. A qcow2 cluster cannot be both, but QEMU
// opens a qcow2 file inside a LUKS container, which also hides the tables. Encryption is therefore a layer around the
// destination that covers all files of a volume's folder. A check value under a CRC distinguishes a wrong password from
// damage. Small files are authenticated, whereas an image's file has only its checksum inside the encryption.
// Encryption does not prove a backup's origin: see checkPlain.
//
// # Who may choose a destination
//
// lunard accesses a destination as root, so remote callers cannot choose one freely (package server enforces this). The
// console may use the folders directly in web.backup_root, because root has created each of them. Symbolic links do not
// count, so the content of a share never decides where lunard writes.
//
// # restic and rclone
//
// Files are streamed, then downloaded once for verification. An interrupted run resumes with the unfinished image.
//
// # Compression
//
// Compression shrinks a disk of programs to about 40%, reads the data twice and uses up to four CPUs. Increments with
// over 128 GiB of scattered blocks stay uncompressed.
//
// # The size of an increment
//
// Changes are tracked in allocation units. With 64 KiB units, changing 1% of an image makes a backup read 1 to 2% after
// 64 KiB writes, or 15% after random 4 KiB writes.
package backup
