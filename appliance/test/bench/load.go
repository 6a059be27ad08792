package main

import (
	"cmp"
	"fmt"
	"strconv"
)

// Workload describes the client's I/O.
type Workload struct {
	Write, Random bool
	Block         int // bytes per command
	Depth         int // commands under way per connection
	Connections   int
	LUNs          int // LUNs that share the commands; 0 is 1
	// Into names the block state, such as "holes". Such a workload writes no block twice.
	Into string
	Size int64 // of the image, with Into; 0 is imageSize
	// Batched is set for client/batch.c in place of libiscsi.
	Batched bool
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

// String names the load, as in "4k random read QD32 ×8", "4k random read QD32 ×8 batched" or
// "4k write into holes QD32".
func (l Workload) String() string {
	if l.Into != "" {
		return fmt.Sprintf("%dk %s into %s QD%d", l.Block>>10, l.verb(), l.Into, l.Depth)
	}
	name := fmt.Sprintf("%dk %s %s QD%d ×%d", l.Block>>10, l.order(), l.verb(), l.Depth, l.Connections)
	if l.Batched {
		name += " batched"
	}
	return name
}

func (l Workload) verb() string {
	if l.Write {
		return "write"
	}
	return "read"
}

func (l Workload) order() string {
	switch {
	case l.Into != "":
		return "once"
	case l.Random:
		return "random"
	}
	return "sequential"
}

// part returns the range that a workload uses; size 0 is the whole image. The two workloads of a
// block state get half each, so that neither allocates the other's blocks.
func (l Workload) part() (offset, size int64) {
	half := cmp.Or(l.Size, imageSize) / 2
	switch {
	case l.Into == "":
		return 0, 0
	case l.Depth == 1:
		return 0, half
	}
	return half, half
}

// arguments returns the client's arguments. With seconds 0 it fills the LUN once.
func (l Workload) arguments(url string, seconds float64) []string {
	offset, size := l.part()
	return []string{url, l.verb(), l.order(), strconv.Itoa(l.Block), strconv.Itoa(l.Depth),
		strconv.Itoa(l.Connections), strconv.FormatFloat(seconds, 'f', -1, 64),
		strconv.Itoa(max(l.LUNs, 1)), strconv.FormatInt(offset, 10), strconv.FormatInt(size, 10)}
}
