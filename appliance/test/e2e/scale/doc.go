// Package scale runs clusters with thousands of images, and with many nodes and volumes. The nodes are network
// namespaces. `make suite NAME=scale` runs it.
//
// TestManyNodes has two networks, default heartbeats and one mapped image per volume. It measures the CPU of lunard and
// its guard over 20 s. Slower heartbeats lower only the CPU without volumes, and so raise the ratio. The manual's
// projection to 64 nodes also scales fixed costs, but ignores that a dedicated machine wakes from idle more often. A
// start logs 8 events per node and about 7 per volume.
//
// # Connections and events of TestManyNodes
//
// A node opens one layout connection per peer (goal 1): 240 in total on 16 nodes, projected to 2,016 on 64. Above
// eight, connections without recent calls time out after 1.1 s instead of 0.9 s. A cold start logs 160 events,
// projected to 540.
//
// # Costs of TestLUNGrowth at 2,000 LUNs divided by costs at 200
//
// Parentheses give attached images, which have one target each.
//
//   - Goal 2: map 1.1 (1.3), attach 1.1 (1.4), create 1.0 (1.1), first read after a lost lease with other LUNs idle 1.5
//     (1.4).
//   - Goal 12: memory 1.4 (1.4), startup 5.9 (5.6), failover 6.1 (4.9), `status` 1.1 (1.4), `image list` 6.9 (8.2).
//
// # Idle CPU of TestManyNodes
//
//	Idle CPU, % of a core  Without, with volumes  Ratio (goal 1.5)  Projected to 64 nodes
//	mean                   4.1, 5.4               1.31
//	median, a non-voter    2.9, 4.2               1.43              12, 16
//	database leader        9.9, 11.1              1.12              42, 45
//
// The projection scales the base CPU by peers (63/15) and the volumes' CPU by layout connections (95/30).
package scale
