// Package limits tests that three nodes together hold an image to its limit, by iSCSI and as a file, and
// measures what that gains its neighbour. It also tests that resets reach all nodes, with writes that a limit holds.
//
// appliance/docs/development/benchmarks.md has the method of the measurements.
package limits
