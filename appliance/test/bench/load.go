package main

import (
	"fmt"
	"strconv"
	"strings"
)

// Workload describes the client's I/O.
type Workload struct {
	Write, Random bool
	Block         int // bytes per command
	Depth         int // commands under way per connection
	Connections   int
	LUNs          int // LUNs that share the commands; 0 is 1
	// Once takes the blocks in random order, and none of them twice.
	Once         bool
	Offset, Size int64 // of the range that is used; Size 0 is the whole LUN
	Rate         int   // commands per second, for libiscsi; 0 is as many as possible
	// Batched is set for client/batch.c in place of libiscsi. The other fields need it, and that file explains them.
	Batched                                     bool
	Command                                     string // "unmap", "zero" or "copy", in place of reads and writes
	ReadPercent, Stride, Count, Skew, Neighbors int
	FUA, Sync, Digests                          bool
}

// loads returns 4 KiB random I/O at depths 1 and 32, and 128 KiB sequential I/O at depth 16. Each
// load with a queue is followed by its batched twin.
func loads(connections []int) []Workload {
	var all []Workload
	for _, conns := range connections {
		for _, shape := range []Workload{
			{Random: true, Block: 4 << 10, Depth: 1},
			{Random: true, Block: 4 << 10, Depth: 32},
			{Random: false, Block: 128 << 10, Depth: 16},
		} {
			for _, write := range []bool{false, true} {
				shape.Write, shape.Connections = write, conns
				all = append(all, shape)
				if twin := shape; twin.Depth > 1 {
					twin.Batched = true
					all = append(all, twin)
				}
			}
		}
	}
	return all
}

// String names the load, as in "4k random read QD32 ×8" or "4k random write QD32 ×1 FUA batched".
func (l Workload) String() string {
	size, verb := fmt.Sprintf("%dk", l.Block/kibibyte), l.verb()
	switch {
	case l.Block < kibibyte:
		size = strconv.Itoa(l.Block)
	case l.Block >= mebibyte:
		size = fmt.Sprintf("%dM", l.Block/mebibyte)
	}
	if l.ReadPercent > 0 {
		verb = fmt.Sprintf("%d%% read", l.ReadPercent)
	}
	name := fmt.Sprintf("%s %s %s QD%d ×%d", size, strings.Replace(l.order(), "once", "random", 1), verb, l.Depth,
		l.Connections)
	for _, trait := range []struct {
		has  bool
		word string
	}{
		{l.Skew > 0, "unaligned"}, {l.FUA, "FUA"}, {l.Sync, "with flush"}, {l.Digests, "digests"},
		{l.Rate > 0, fmt.Sprintf("at %d IOPS", l.Rate)}, {l.Batched, "batched"},
	} {
		if trait.has {
			name += " " + trait.word
		}
	}
	return name
}

func (l Workload) verb() string {
	switch {
	case l.Command != "":
		return l.Command
	case l.Write:
		return "write"
	}
	return "read"
}

func (l Workload) order() string {
	switch {
	case l.Once:
		return "once"
	case l.Random:
		return "random"
	}
	return "sequential"
}

// arguments returns the client's arguments. With seconds 0 it fills the LUN once.
func (l Workload) arguments(url string, seconds float64) []string {
	args := []string{url, l.verb(), l.order(), strconv.Itoa(l.Block), strconv.Itoa(l.Depth),
		strconv.Itoa(l.Connections), strconv.FormatFloat(seconds, 'f', -1, 64),
		strconv.Itoa(max(l.LUNs, 1)), strconv.FormatInt(l.Offset, 10), strconv.FormatInt(l.Size, 10)}
	if l.Rate > 0 {
		args = append(args, strconv.Itoa(l.Rate))
	}
	numbers := map[string]int{
		"reads": l.ReadPercent, "stride": l.Stride, "count": l.Count, "skew": l.Skew, "neighbors": l.Neighbors,
	}
	for option, value := range numbers {
		if value > 0 {
			args = append(args, fmt.Sprintf("%s=%d", option, value))
		}
	}
	for option, set := range map[string]bool{"fua": l.FUA, "sync": l.Sync, "digests": l.Digests} {
		if set {
			args = append(args, option+"=1")
		}
	}
	return args
}
