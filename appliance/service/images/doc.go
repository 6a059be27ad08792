// Package images lists, creates, clones, resizes, renames and deletes the images on a volume
// (`lunarctl image`). reserved.go names the paths that Lunar keeps for itself. Snapshots are in
// package snapshot, and imports and exports in package transfer. recovered.go puts back the images that a repair has
// moved to lost+found.
//
// # Settings and attributes
//
// An image's settings, such as its hook, are one entry under its path in the volume's record (records.ImageSettings).
// They are not attributes of the file: a hook runs as root, so whoever supplies a disk must not be able to set one, and
// settings must be readable while the volume is offline. Clones, imports and restored copies therefore have no
// settings, and a revert keeps them.
//
// The entry has the key and the form in which every release stores hooks, so all releases run, move and delete the same
// hooks without a migration. In exchange, a rename takes two steps. A failure of the second step is logged. If the node
// dies between the steps, the settings stay with the old name.
//
// Three attributes travel with the file:
//
//   - user.lunar.disk holds the disk's identity, which must follow the disk to another cluster.
//   - user.lunar.thin marks an image that was created thin (thin.go). Preallocating the image later keeps the mark.
//   - user.lunar.backed-up records the last places at which the image was backed up. The list of snapshots uses it to
//     find a renamed or moved image, and a restore to distinguish a moved disk from a trial restore, which lacks it.
//
// # Adding a setting
//
// Add a feature and a field of records.ImageSettings. Access the field through SettingsStore, which follows renames and
// deletions.
package images
