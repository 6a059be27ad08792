// Package backup tests backups as tools take them: nbdcopy, nbdinfo and qemu-img read a volume that
// initiators write to. It also tests those that Lunar writes to folders, restic and rclone, and
// the way back from them when all else is lost.
package backup
