// Package transfer serves one image by NBD for `lunarctl image import` and `export`, for uploads and
// downloads, and for restores. An imported image gets its name only when it is complete. Package
// diskfile is the client's side.
package transfer
