// Package extent has the operations on lists of extents and sets of ranges that the parts of the coordinator share.
package extent
