// Command demo is `make demo`. It starts three nodes with a kernel each on one LUN, exports one image
// from all of them and shows that each writes to the disk's sectors. While initiators write and verify
// through every node, it moves the volume, kills the coordinator, and cuts disk paths and networks. It
// prints the stall that each event causes, and exits non-zero if anything was lost, failed or took too
// long. With -growth it measures the idle cost of many images.
//
// With -mirror, two servers and a witness mirror the volume between local disks, and the events hit either copy.
package main
