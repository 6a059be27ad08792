// Package install writes the appliance's image from the installer ISO to a disk.
//
// scan.go describes the disks, choose.go decides which disk may be erased, and write.go writes it.
//
// The first sector makes an installation atomic. The first write replaces that sector with a marker,
// which removes the old MBR. The last write replaces the marker with the new protective MBR, after
// everything else has been flushed and read back. BIOS, UEFI, GRUB and Linux all ignore a GPT without
// a protective MBR. A power cut therefore leaves the old content, a marked disk that does not boot,
// or the complete system. TestPowerCut simulates each cut with a volatile write cache.
//
// # Network and verification
//
// The installer starts no network, and verifies the disk before making it bootable.
package install
