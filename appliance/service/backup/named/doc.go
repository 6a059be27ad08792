// Package named manages the backup destinations that an administrator adds once for the whole cluster: NFS exports,
// SMB shares and S3 buckets.
//
// A node reads the settings from the database and connects each time it uses a destination, so a node that joins
// later or was down needs no setup. Package destination then treats a share as a folder, and a bucket as a remote of
// rclone.
package named
