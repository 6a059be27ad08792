// Package size checks that costs do not follow the size of an image. Each test measures an aged image of 10 GiB and then
// one of 1 TiB, on nodes with kernels of their own and a disk with 1 ms of latency. `make suite NAME=size` runs it.
//
// To add a measure, write a test that calls newSite, and then site.eachSize with the measurement for one image.
// A measure that is a ratio takes both of its figures in turns, by inTurns.
package size
