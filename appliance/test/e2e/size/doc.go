// Package size checks that costs do not follow the size of an image. Each test measures an aged image of 10 GiB and then
// one of 1 TiB, on nodes with kernels of their own and a disk with 1 ms of latency. `make suite NAME=size` runs it.
//
// To add a measure, write a test that calls newSite, and then site.eachSize with the measurement for one image.
// A measure that is a ratio takes both of its figures in turns, by inTurns or medianRound.
//
// appliance/docs/development/benchmarks.md has the method, and package agedxfs ages the images.
//
// The suite needs about 6 GiB of memory and 7 GiB of disk. The variables are:
//   - LUNAR_GIB (1024) sizes the large image. The small image has at most a quarter of that size.
//   - LUNAR_EXTENT_KIB (256), LUNAR_LATENCY_US (1000) and LUNAR_LEASE (2s).
//   - LUNAR_RUNS (1 for stalls, 5 for ratios, 1000 for overwrites) is the number of rounds for a median.
//   - LUNAR_WRITES (100000) applies to TestExtentsUnderSnapshots.
package size
