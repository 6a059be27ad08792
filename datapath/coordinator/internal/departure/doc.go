// Package departure watches the images that are about to move to another volume, and hides the files that have moved
// or have not arrived yet.
//
// An image moves while its holders write. They log their own changes, so the coordinator only has to prove that there
// is no other writer:
//
//   - SoleWriters: whoever opens the image, or changes its size or inode, disturbs its Departure (Admit), and between
//     Seal and the outcome nobody can.
//   - Once it has departed, its file is no image any more.
package departure
