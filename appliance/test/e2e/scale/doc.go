// Package scale runs clusters with thousands of images, and with many nodes and volumes. The nodes are network
// namespaces. `make suite NAME=scale` runs it.
//
// appliance/docs/development/benchmarks.md has the method, and reference/figures.md the results.
package scale
