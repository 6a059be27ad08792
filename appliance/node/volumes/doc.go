// Package volumes holds the volumes of this node. The Table finds a Volume. One that is on line has
// an Attachment: its device, its data path and its Fencer. Use an attachment only between
// Volume.Borrow and its release, or within Table.With.
//   - table.go, volume.go: the volumes and their records
//   - attacher.go, attachment.go, image_paths.go: opening and using an attachment
//   - device_find.go, device_watch.go: which block device is the volume, also after a change
//   - mirror.go: what differs for a mirrored volume
//   - read_cache.go: which blocks this node caches
//   - outage.go, outage_watch.go: what happens when this node, or every node, loses the disk
//   - device_size.go: noticing that the LUN or its file system has grown
//   - next_step.go: when to replace, rescan or resume a device, as pure functions
//   - fencer.go, fencer_paths.go: this node's key on the LUN, on each path
//   - holds.go: which backup or repair holds a volume
//
// Package failover brings volumes on line and off line, and volumeops has the user's commands.
//
// The handling of array pauses is explained in appliance/docs/development/volumes.md.
package volumes
