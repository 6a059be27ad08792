// Package chain keeps copy-before-write snapshots. The image stays a plain, complete file whose blocks never move. Before
// a part of it is changed for the first time after a snapshot, its old content is saved in a layer.
//
// Each image with such snapshots has a chain, which is the folder .lunar/chains/IMAGE with these entries:
//
//   - base is a hard link to the image, which may therefore be renamed, replaced or deleted.
//   - layer-FIRST-LAST-SPAN is a sparse file with old data at the image's offsets. A bitmap behind the data has a bit for
//     each block that was a hole. SPAN is the image's size when the layer was made; all beyond it was a hole too. Layers
//     are numbered without gaps, and a merged layer has all numbers from FIRST to LAST.
//   - point-NUMBER-STUB is a hard link to a stub, the empty file that stands for the image in a snapshot. NUMBER is that
//     of the first layer after the snapshot's instant. A point has ended when its stub has no other name.
//   - repair-marker shows whether xfs_repair has written to the volume (filesystem.Mount.RepairedSince).
//
// The volume has a repair marker too, the record of a clean end (clean_end.go), and overflow folders (overflow.go).
//
// The content of a point is, for each block, that of the first layer from its number on that has the block, or else that
// of base. These invariants keep it so:
//
//   - SaveBeforeChange: a block of base changes only after a layer that follows the newest point has its old content
//     durably. Writer does the saving, and its caller asks before each change and grants no other write access.
//   - OnlyWrittenCounts: a layer has data only where it has a written extent. XFS converts an extent after its data has
//     been written, and flushes the disk's cache before it logs that. So a crash leaves no wrong block, and needs no recovery.
//   - FirstLayerWins: a later layer may have newer content of the same block. So a new Writer starts with an empty layer,
//     and reads nothing of the others.
//   - DataAndHolesAgree: a block whose bit is set has no data in that layer, or only zeroes. So a reader may look at the
//     extents and the bitmap at different times.
//   - HolesAtOnce: a page of the bitmap is written with all holes that its range has and that no earlier layer of the
//     same points has, and data becomes a hole only after it has been saved. So a block that a reader has not found
//     up to a layer with its page is data, and the reader may skip the bitmaps of later layers. This holds only for a
//     verified point, since another program or a repair makes holes without a save.
//   - IndexOfSealedLayers: a View remembers only what sealed layers have, by their numbers. It asks the Writer about
//     the active layer, and looks for new layers, at each read (index.go).
//   - LayersAfterBase: whatever a View has learned from base counts only if the layers lack that block afterwards.
//   - MergeAddsOnly: a merge gives the older layer only what a reader would have found in the younger layer. So it can be
//     interrupted, and readers may use either state.
//   - Sealed: a chain records the times and the size of base, and the volume's token. If those differ when the chain is
//     loaded, or a file is missing, the affected stubs are marked before anything else happens (judge.go). A point is
//     damaged only if harm is proven, and otherwise unverified. A failed read marks nothing.
//   - Validated: after a repair, a point stays good only if the last mount ended cleanly, and base and the point's layers
//     match their digests. xfs_repair may discard the log, and with it the extents of saved data whose blocks in base are
//     already overwritten. A reader would take the new data for the old.
//   - NamesFirst: after a repair, a stub gets its lost names back before the chain's marker is set again. So while the
//     marker is set, only a committed unlink can have taken a stub's name, and that is the record of its deletion.
//   - DeletionRecorded: blocks of base are freed only if the chain has recorded the image's deletion, before the unlink,
//     or if another program has unlinked it on a volume without a repair. Any other image without a name is linked
//     into lost+found (recover.go).
//
// The order of XFS's log makes each change of a chain's folder durable before any later change, so few need a commit.
//
// The design and its costs are in appliance/docs/development/snapshots.md.
package chain
