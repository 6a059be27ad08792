// Package host makes a LUN usable on a Linux machine: iSCSI sessions by open-iscsi, a map by
// multipathd, a file system and its mounts.
//
// Each operation reads the present state from the kernel and does what is missing, so it can be
// repeated after an interruption. The caller runs one operation at a time for each LUN, except
// for EndHopelessWait.
package host
