// Package replication tests two clusters that a long line joins: what travels, the failovers, and bad input.
//
// Each disk has a file beside it that gets the same writes, and QEMU compares the far side with that file.
// The test under random faults is TestReplication of the package model, whose writers it uses.
//
// vde's wirefilter adds a 50 ms round trip and 1 % loss each way, which lab.Link.Measure verifies. A cut drops packets
// silently. The suite also runs the simulation in appliance/service/replica/roles. There, a site must keep each write
// that it has made or acknowledged, and the status's advice must lead to a standby that equals the primary.
//
// appliance/docs/development/benchmarks.md has the method of TestSpeed.
package replication
