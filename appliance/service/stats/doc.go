// Package stats reports what a node does and how fast.
//   - collector.go, commands.go: the values of the metrics; package server names them
//   - top.go: `lunarctl top`, over all nodes
//   - history*.go, timeseries/: `lunarctl history`, and the capacity forecast
//   - trace_io.go: `lunarctl trace io`
//   - tracing.go: the clocks in lunard and in the kernel that all of these read
package stats
