// Package filllog tells a read whether a first write has moved its blocks meanwhile.
//
// A fill moves shared blocks that no host has written, and XFS does not wait for reads of them. Such a
// read may reach the old block when its other owner has overwritten or freed it. So a read through the
// file is repeated if a fill of its range ran meanwhile. Other nodes have returned the range before.
package filllog
