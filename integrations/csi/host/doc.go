// Package host makes a LUN usable on a Linux machine: iSCSI sessions by open-iscsi, a map by
// multipathd, a file system and its mounts.
//
// Each operation reads the present state from the kernel and does what is missing, so it can be
// repeated after an interruption. The caller runs one operation at a time for each LUN, except
// for EndHopelessWait.
//
// # Faults on the machine
//
// While udev has a backlog, staging waits up to 10 minutes. A volume unstaged during the backlog can briefly lose
// queueing, so losing all paths at that moment fails I/O.
//
// If iscsiadm reports a lock timeout, a stale /run/lock/iscsi/lock.write is removed after 30 s.
//
// A node that returns discards its queued writes only after Lunar has refused the node twice, 20 s apart. Otherwise its
// I/O keeps waiting.
package host
