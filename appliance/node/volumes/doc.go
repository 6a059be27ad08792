// Package volumes holds the volumes of this node. The Table finds a Volume. One that is on line has
// an Attachment: its device, its data path and its Fencer. Use an attachment only between
// Volume.Borrow and its release, or within Table.With.
//   - table.go, volume.go: the volumes and their records
//   - attacher.go, attachment.go, image_paths.go: opening and using an attachment
//   - device_find.go, device_watch.go: which block device is the volume, also after a change
//   - mirror.go: what differs for a mirrored volume
//   - outage.go, outage_watch.go: what happens when this node, or every node, loses the disk
//   - device_size.go: noticing that the LUN or its file system has grown
//   - next_step.go: when to replace, rescan or resume a device, as pure functions
//   - fencer.go, fencer_paths.go: this node's key on the LUN, on each path
//   - holds.go: which backup or repair holds a volume
//
// Package failover brings volumes on line and off line, and volumeops has the user's commands.
//
// # Array pauses
//
// Redirection, a handover and NOT READY all assume that another node can reach the disk. While no node can, they only
// turn a pause into errors. Each node therefore probes the disk (monitor.go in datapath/volume), without queueing
// behind other I/O, and publishes the result. A node publishes no path before its first probe, so a node that starts
// with an unreadable disk is not elected. If a node's reads fail or stall, outage.go decides as follows:
//
//   - If no other node has a path, the node pauses. It holds all new I/O and lets multipath queue, for up to
//     storage.array_pause.
//   - If another node has had a path for lossGrace, or for returnGrace after a pause, the fault is local. The node
//     makes multipath fail what it has queued for lack of a path.
//   - A coordinator whose reads fail hands over at the same time. If its reads stall, it hands over after stallGrace.
//
// Neither redirection nor a takeover after a file system shutdown waits for these grace periods. An iSCSI login and
// multipathd's next check can together exceed returnGrace. During a pause, a node whose map has no path therefore tests
// its connected SCSI paths once a second, and reinstates a path that has the LUN's identity and answers a read. It
// goes on for 20 s after the pause, because an old check of multipathd can fail that path again.
//
// Held commands get no response, because QEMU gives up after seven retries. A held write of a host is never executed
// after its deadline: it gets BUSY when the pause ends, and an abort ends it at once. Reads, flushes and the I/O of
// programs continue after the pause. If lunard stops during a pause, the held I/O of programs fails as soon as the
// hosts have logged out.
//
// The nodes resume together, or an old write in one node's kernel could overwrite newer data (see resume in outage.go).
// The wait ends resumeWait after the first node is back, by when a node without a path has failed its queue. A node
// that lost its session during the pause, or within absenceMemory before it, counts as having no path. The rule does
// not cover a write that stays longer in a transport or in the array, a node of an older release, or a node that starts
// during the wait.
//
// The timings are 4 s for lossGrace, 8 s for returnGrace and drainGrace, 20 s for stallGrace and 11 s for resumeWait.
//
// # New paths
//
// A node registers a new path within 5 s, pausing I/O briefly. A coordinator hands the volume over first.
package volumes
