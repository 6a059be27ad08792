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
// The rules for damage and retention are in appliance/docs/development/backups.md.
package archive
