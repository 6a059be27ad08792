// Package archive keeps the restore points of volumes at a destination.
//
// Each volume has a folder with qcow2 files and a catalog. A file holds one image of one point, and
// names an earlier file of the folder as its backing file. Four rules make a crash harmless:
//
//  1. A catalog is never overwritten. The next one gets a higher number.
//  2. A file enters the catalog after it was read back, and is deleted after it has left it. Only where
//     that catalog finds no room does the file go first: a copy that lacks a file is never listed as good.
//     A file that the catalog has never known stays (uncataloged.go).
//  3. What a guest sees in a file never changes. A merge replaces the file atomically by one that
//     includes its backing file, so the files above it stay valid.
//  4. The catalog names the files that are being merged. The next writer reads from their headers
//     which merges took place. Readers always follow the headers.
//
// The caller lets only one writer of its cluster work on a volume's folder, and a Claimant keeps other
// clusters out. A writer that finds another writer's catalog or files stops (rival.go).
//
// # Damage
//
// Only wrong or missing bytes are damage. A failure of restic or rclone counts only if it reports lost data, and an
// unknown message never counts. Known damage is recorded at the destination, because any cluster may restore from
// there. It is shown in the list of points, and makes the next run copy in full. A complete read clears it
// (recheck.go).
//
// For a partial verification, the files fall into Slots by their names. The database holds the slot at which the next
// verification begins.
//
// A file is damaged if it is missing, has the wrong length or checksum, or if a local disk, restic or rclone twice
// reports lost or corrupt data while the catalog is readable.
//
// # Retention
//
// Retention counts the good copies of each image, and never removes an image's last good copy unannounced. A copy stays
// if the policy keeps its point, or keeps it among the good copies of its image. A false verdict of damage therefore
// costs a full copy, but does not make other copies expire sooner. A copy that a listing omits stays as long as a good
// copy would.
//
// Another program's report of success never justifies a deletion: a file is deleted only after its replacement has been
// seen at the destination. A command removes points only after it has seen the destination delete a file.
//
// A new image with a deleted image's name counts as the same image. A moved disk keeps its last backup, even if its
// name is reused. So does a disk that disappears just as another volume becomes unreadable, until all volumes are
// readable again. Disks that disappear later while that volume is offline count as deleted. While a volume is online
// but only partly readable, every disappearing disk keeps a copy, so the destination grows. A drained volume writes an
// empty point that records the moves and expires no copies. A volume emptied by deletion writes no point, so its newest
// point still restores the images.
//
// An expired file is merged into the next file once that file reaches half its size. For example, an expired 100 GiB
// full backup remains until the merged increments reach 50 GiB.
package archive
