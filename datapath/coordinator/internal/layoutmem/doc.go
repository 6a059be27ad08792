// Package layoutmem limits the memory of layouts.
//
// The coordinator's layout of an image has one extent for each run of one state, wherever its blocks lie. So it is
// small, unless holes and data alternate, or shared and unshared blocks. All layouts of the process share one limit.
// Beyond it, the largest layout forgets its densest parts.
package layoutmem
