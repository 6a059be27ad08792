// Package namespace makes, lists, renames and removes the images and files of a volume. Package catalog makes each
// change atomic and durable; this package decides whether and when it may run.
//
//   - images.go: calls on images
//   - files.go, attributes.go: calls of programs that use the volume as files
//   - locked_files.go: waits for the files whose extent maps are being read
//   - origins.go, recovered.go: the images that a repair has moved to lost+found, and how they find their way back
//
// Its invariants:
//
//   - Each change holds NamesMu, under which images are opened too. An open image is neither renamed nor removed, so no
//     change here needs a recall.
//   - A file in transit to or from another volume is neither listed, cloned nor renamed.
//   - No change waits for a locked inode while it holds NamesMu.
package namespace
