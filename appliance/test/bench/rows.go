package main

import (
	"fmt"
	"slices"

	"lunar/appliance/test/lab"
)

const (
	kibibyte = 1 << 10
	mebibyte = 1 << 20
	// allocationUnit is the default unit of a volume. A first write allocates or saves a whole unit.
	allocationUnit = 64 * kibibyte
)

// The peers of most rows.
var (
	besideTargets = []rowSide{{name: spdkAIO}, {name: spdkUring}, {name: tgtdAIO}}
	besideTgtd    = []rowSide{{name: tgtdAIO}}
	// besideTgtdRdwr serves commands that the others skip: FUA, SYNCHRONIZE CACHE and UNMAP.
	besideTgtdRdwr = []rowSide{{name: tgtdRdwr}}
	besideFio      = []rowSide{{name: fioPlain, target: lunardName, method: rowRun.fioOnFile}}
)

// benchTable lists everything that `make bench` measures. A new load or goal needs only a row here.
func benchTable() []benchSection {
	return []benchSection{
		{name: "basic", anyPeer: true, rows: basicRows()},
		{name: "shapes", rows: shapeRows()},
		{name: "durable", rows: durableRows()},
		{name: "many", luns: 64, size: 8 * mebibyte, rows: manyLUNRows()},
		{name: "qos", luns: 1 + throttledLUNs, size: 128 * mebibyte, prepare: rowRun.throttleNeighbors,
			rows: qosRows()},
		{name: "thin", empty: true, rows: thinRows()},
		{name: "snapshot", rows: afterSnapshotRows()},
		{name: "chain20", prepare: buildChain(20), rows: oldSnapshotRows(0.8)},
		{name: "chain300", prepare: buildChain(300), rows: oldSnapshotRows(0.6), local: true},
		{name: "files", clusterStorage: true, rows: fileRows()},
		{name: "tools", size: transferSize, rows: toolRows()},
		// These nodes share a kernel, so the node without the mount redirects all its I/O.
		{name: "redirected", cluster: &lab.ClusterConfig{Disk: true}, rows: redirectedRows(), local: true},
		// Direct I/O goes beneath the coordinator's mount, which must not be on this machine's kernel.
		{name: "direct", cluster: &lab.ClusterConfig{OwnKernels: true}, size: 128 * mebibyte, local: true,
			rows: otherNodeRows(rowRun.direct)},
		// Only these sections have a read cache.
		{name: "cache-hits", readCache: true, size: hotSize, prepare: rowRun.warmCache, rows: cacheHitRows()},
		{name: "cache-misses", readCache: true, size: coldSize + hotSize, prepare: rowRun.warmCache, local: true,
			rows: cacheMissRows()},
		{name: "cache-boot", readCache: true, startedByRows: true, local: true, rows: cloneBootRows()},
	}
}

// random, sequential and scattered return reads by the batching client. scattered takes each unit only once.
func random(block, depth int) Workload {
	return Workload{Random: true, Block: block, Depth: depth, Connections: 1, Batched: true}
}

func sequential(block, depth int) Workload {
	return Workload{Block: block, Depth: depth, Connections: 1, Batched: true}
}

func scattered(block, depth int) Workload {
	return Workload{Once: true, Stride: allocationUnit, Block: block, Depth: depth, Connections: 1, Batched: true}
}

func (l Workload) writes() Workload   { l.Write = true; return l }
func (l Workload) mixed() Workload    { l.Write, l.ReadPercent = true, 70; return l }
func (l Workload) fua() Workload      { l.Write, l.FUA = true, true; return l }
func (l Workload) synced() Workload   { l.Write, l.Sync = true, true; return l }
func (l Workload) digested() Workload { l.Digests = true; return l }

// onePass makes a sequential load end at the end of its range.
func (l Workload) onePass() Workload { l.Stride = l.Block; return l }

func basicRows() (rows []benchRow) {
	for _, load := range loads([]int{1, 8}) {
		row := benchRow{load: load, method: rowRun.checked, peers: besideTargets}
		if load.Depth == 1 || load.Batched { // a load with a queue has a batched twin, and fio is the same for both
			row.peers = slices.Concat(besideTargets, besideFio)
		}
		row.bars = []SpeedBar{rateBar(spdk, 1)}
		if load.Batched && load.Random && load.Connections == 1 {
			row.bars = append(row.bars, SpeedBar{figure: perCPURatio, peer: spdk, limit: 2})
		}
		row.local = load.Connections > 1 || !load.Random || load.Depth > 1 && !load.Batched
		rows = append(rows, row)
	}
	return rows
}

func shapeRows() (rows []benchRow) {
	peers := []rowSide{{name: spdkAIO, local: true}, {name: spdkUring, local: true}, {name: tgtdAIO}}
	unaligned := random(4*kibibyte, 32).writes()
	unaligned.Skew, unaligned.Size = 512, imageSize-4*kibibyte
	for _, load := range []Workload{
		random(8*kibibyte, 32).mixed(), random(64*kibibyte, 16).mixed(), sequential(64*kibibyte, 1),
		sequential(mebibyte, 4), sequential(mebibyte, 4).writes(), random(512, 32).writes(), unaligned,
		random(4*kibibyte, 32).digested(), sequential(128*kibibyte, 16).digested(),
		sequential(128*kibibyte, 16).writes().digested(),
	} {
		rows = append(rows, benchRow{load: load, method: rowRun.checked, peers: peers})
	}
	overlapped := []SpeedBar{{figure: iopsRatio, peer: tgtdAIO, limit: 1, slow: true}}
	steady := Workload{Random: true, Block: 4 * kibibyte, Depth: 4, Connections: 1, Rate: 5000}
	return append(rows,
		benchRow{load: sequential(4*mebibyte, 1), method: rowRun.checked, peers: besideTgtd, bars: overlapped},
		benchRow{load: sequential(4*mebibyte, 1).writes(), method: rowRun.checked, peers: besideTgtd, bars: overlapped},
		benchRow{load: steady, peers: besideTgtd, seconds: 0.5, bars: []SpeedBar{{figure: coresUsed, limit: 0.25}},
			local: true},
	)
}

func durableRows() []benchRow {
	return []benchRow{
		{load: sequential(4*kibibyte, 1).fua(), peers: besideTgtdRdwr},
		{load: random(4*kibibyte, 32).fua(), peers: besideTgtdRdwr},
		{load: sequential(4*kibibyte, 1).synced(), peers: besideTgtdRdwr},
		{load: random(4*kibibyte, 32).synced(), peers: besideTgtdRdwr},
	}
}

func manyLUNRows() (rows []benchRow) {
	for _, depth := range []int{1, 8} {
		load := random(4*kibibyte, depth).mixed()
		load.Connections, load.LUNs = 64, 64
		rows = append(rows, benchRow{load: load, peers: besideTgtd})
	}
	return rows
}

func qosRows() []benchRow {
	alone := func(name string) []rowSide { return []rowSide{{name: name, target: lunardName, method: rowRun.plain}} }
	return []benchRow{
		{name: "4k random read QD32 below its limit", load: random(4*kibibyte, 32), method: rowRun.belowLimit,
			peers: alone("no limit")},
		{name: "4k random read QD1 beside five throttled disks", load: random(4*kibibyte, 1), seconds: 1,
			method: rowRun.besideThrottled, peers: alone("alone"), bars: []SpeedBar{rateBar("alone", 0.9)}},
	}
}

// thinRows compares with two peers, because Lunar commits each first write, and tgtd does so only with FUA.
func thinRows() []benchRow {
	first := func(load Workload, peers []rowSide, bars ...SpeedBar) benchRow {
		return benchRow{name: "first " + load.String(), load: load, method: rowRun.intoHoles, peers: peers, bars: bars}
	}
	unmap := func(depth int, bars ...SpeedBar) benchRow {
		load := scattered(allocationUnit, depth)
		load.Command, load.Stride, load.Size = "unmap", 2*allocationUnit, 128*mebibyte
		return benchRow{load: load, method: rowRun.afterFill, peers: besideTgtdRdwr, bars: bars}
	}
	offloaded := func(command string, block int, size int64, method rowMethod) benchRow {
		load := sequential(block, 4).onePass()
		load.Command, load.Size = command, size
		return benchRow{load: load, method: method,
			peers: []rowSide{{name: "first writes", target: lunardName, method: rowRun.writesInstead}}}
	}
	return []benchRow{
		first(scattered(4*kibibyte, 1).writes(), besideTgtd),
		first(scattered(4*kibibyte, 32).writes(), besideTgtd, rateBar(tgtdAIO, 0.6)),
		first(scattered(4*kibibyte, 1).fua(), besideTgtdRdwr),
		first(scattered(4*kibibyte, 32).fua(), besideTgtdRdwr),
		first(sequential(64*kibibyte, 1).writes().onePass(), besideTgtd),
		first(sequential(mebibyte, 4).writes().onePass(), besideTgtd, rateBar(tgtdAIO, 0.7)),
		unmap(1),
		unmap(16, rateBar(tgtdRdwr, 1), SpeedBar{figure: diskFlushes, limit: 0.2}),
		offloaded("zero", mebibyte, imageSize, rowRun.intoHoles),
		offloaded("copy", 4*mebibyte, 128*mebibyte, rowRun.afterFill),
	}
}

func afterSnapshotRows() []benchRow {
	first := func(load Workload, bars ...SpeedBar) benchRow {
		return benchRow{name: "first " + load.String(), load: load, method: rowRun.afterSnapshot, peers: besideTgtd,
			bars: bars}
	}
	return []benchRow{
		// The sequential load comes first, because the others fragment the peer's file.
		first(sequential(mebibyte, 4).writes().onePass(), rateBar(tgtdAIO, 0.7)),
		first(scattered(4*kibibyte, 1).writes()),
		first(scattered(4*kibibyte, 32).writes(), rateBar(tgtdAIO, 0.6)),
	}
}

func oldSnapshotRows(least float64) []benchRow {
	const image = "its image"
	peers := []rowSide{{name: image, target: lunardName, method: rowRun.plain}}
	return []benchRow{
		{load: random(4*kibibyte, 32), method: rowRun.ofOldSnapshot, peers: peers,
			bars: []SpeedBar{rateBar(image, least)}},
		{load: sequential(mebibyte, 4), method: rowRun.ofOldSnapshot, peers: peers},
	}
}

func fileRows() (rows []benchRow) {
	peers := []rowSide{{name: "local XFS", target: tgtdAIO, method: rowRun.fioAsProgram}}
	for _, load := range []Workload{
		random(4*kibibyte, 1), random(4*kibibyte, 32), random(4*kibibyte, 32).writes(),
		sequential(mebibyte, 4), sequential(mebibyte, 4).writes(),
	} {
		load.Batched = false
		name := fmt.Sprint("ClusterStorage ", load)
		rows = append(rows, benchRow{name: name, load: load, method: rowRun.fioAsProgram, peers: peers})
	}
	return rows
}

// toolRows count MiB as operations, except for the row of lunarctl.
func toolRows() []benchRow {
	perMiB := Workload{Block: mebibyte}
	beside := func(name string, method rowMethod) []rowSide {
		return []rowSide{{name: name, target: tgtdAIO, method: method}}
	}
	return []benchRow{
		{name: "NBD export", load: perMiB, method: rowRun.readBackup, peers: beside("qemu-nbd", rowRun.readQemuNBD)},
		{name: "import", load: perMiB, method: rowRun.importImage, peers: beside("qemu-img", rowRun.importByQemu),
			bars: []SpeedBar{rateBar("qemu-img", 1)}},
		{name: "export", load: perMiB, method: rowRun.exportImage, peers: beside("qemu-img", rowRun.exportByQemu)},
		{name: "lunarctl volume list", method: rowRun.listVolumes, peers: beside("tgtadm", rowRun.showTgtd),
			local: true},
	}
}

// otherNodeRows divide the rate through a node that does not coordinate by the rate through the coordinator.
func otherNodeRows(method rowMethod) (rows []benchRow) {
	for _, load := range loads([]int{1}) {
		if !load.Batched {
			peers := []rowSide{{name: coordinatorNode, method: rowRun.plain}}
			rows = append(rows, benchRow{load: load, mine: otherNode, method: method, peers: peers})
		}
	}
	return rows
}

func redirectedRows() []benchRow {
	rows := otherNodeRows(rowRun.redirected)
	for i, row := range rows {
		switch {
		case row.load.Depth == 32:
			rows[i].bars = []SpeedBar{rateBar(coordinatorNode, 0.65)}
		case row.load.Depth == 16 && !row.load.Write:
			rows[i].bars = []SpeedBar{rateBar(coordinatorNode, 0.5)}
		}
	}
	return rows
}

func cacheHitRows() []benchRow {
	hits := func(load Workload, bars ...SpeedBar) benchRow {
		return benchRow{name: "cached " + load.String() + " ÷ uncached peers", load: load, method: rowRun.fromCache,
			peers: []rowSide{{name: spdkAIO}, {name: spdkUring}, {name: noCache}}, bars: bars}
	}
	rows := []benchRow{
		hits(random(4*kibibyte, 1), SpeedBar{figure: iopsRatio, peer: spdk, limit: 20, slow: true}),
		hits(random(4*kibibyte, 32), rateBar(spdk, 2.5)),
		hits(random(64*kibibyte, 16)),
		hits(sequential(mebibyte, 4)),
	}
	for i := range rows {
		rows[i].local = rows[i].load.Depth > 1
	}
	return rows
}

// cacheMissRows have many short rounds, because their goal is much smaller than the variation between two runs.
func cacheMissRows() []benchRow {
	misses := func(load Workload, size int64) benchRow {
		load.Size = size
		return benchRow{load: load, method: rowRun.pastCache, rounds: 61, peers: []rowSide{{name: noCache}},
			bars: []SpeedBar{{figure: cpuRatio, peer: noCache, limit: 1.03, atMost: true}}}
	}
	small := scattered(4*kibibyte, 32).onePass()
	return []benchRow{
		misses(small, 16*mebibyte), misses(small.mixed(), 16*mebibyte), misses(sequential(mebibyte, 4), 128*mebibyte),
	}
}

func cloneBootRows() []benchRow {
	return []benchRow{{
		name: "32 clones through three nodes", method: rowRun.bootClones, rounds: 1, peers: []rowSide{{name: noCache}},
		bars: []SpeedBar{{figure: bytesRatio, peer: noCache, limit: 0.25, atMost: true}},
	}}
}
