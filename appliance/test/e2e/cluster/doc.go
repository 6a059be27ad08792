// Package cluster tests whole clusters under faults: real daemons in network namespaces share one
// LUN, and initiators of package load write through all of them at once. In the tests whose names end in
// OnOwnKernels each node has a kernel of its own, and writes to the disk's sectors.
package cluster
