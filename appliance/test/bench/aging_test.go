package main

import (
	"io"
	"math"
	"testing"
	"time"
)

func TestFigureBars(t *testing.T) {
	for _, c := range []struct {
		value float64
		bar   figureBar
		want  string
	}{
		{perGiB(32768, 2<<30), workloadBars.extents, "met"},
		{perGiB(2049, 128<<20), workloadBars.extents, "missed"},
		{0.85, atLeast(0.85), "met"},
		{0.84, atLeast(0.85), "missed"},
		{4, linearBar(25, 100), "met"},
		{6, linearBar(25, 100), "missed"},
		{math.Inf(1), atLeast(1), "missed"},
		{math.NaN(), atMost(1), "missed"},
		{7, noBar, ""},
	} {
		var table figureTable
		table.add("figure", c.value, c.bar, "")
		got, missed := c.bar.verdict(c.value), table.print(io.Discard)
		if got != c.want || (missed == 1) != (c.want == "missed") {
			t.Errorf("%v beside %q is %q, with %d misses; want %q", c.value, c.bar, got, missed, c.want)
		}
	}
}

func TestWorstDelayIsNotTheLongestStep(t *testing.T) {
	alone := longestTimes{"slow": 9 * time.Second, "quick": time.Second}
	beside := longestTimes{"slow": 10 * time.Second, "quick": 4 * time.Second}
	if step, delay := beside.worstDelay(alone); step != "quick" || delay != 3*time.Second {
		t.Errorf("%s is delayed by %v, want quick by 3s", step, delay)
	}
}

func TestFirstBurstsTakeNoClusterTwice(t *testing.T) {
	for size := int64(leastAgingMiB<<20) / 2; size <= 8<<30; size *= 2 {
		step, seen := scatterStep(size), map[int64]bool{}
		if step > math.MaxInt32 {
			t.Errorf("size %d: qemu-img refuses a step of %d", size, step)
		}
		for _, b := range firstBursts(size) {
			for i := range b.count {
				cluster := (b.first + i) * step % size / clusterSize
				if seen[cluster] {
					t.Fatalf("size %d: cluster %d is written twice", size, cluster)
				}
				seen[cluster] = true
			}
		}
	}
}

func TestSharesOfAnImage(t *testing.T) {
	const size = 2 << 30
	if n := len(roundOffsets(size, 0)); n != 40000 {
		t.Errorf("a round has %d writes, want 40000", n)
	}
	for _, c := range imageChanges {
		blocks := map[int64]bool{}
		for _, start := range c.offsets(size) {
			for at := start; at < min(start+c.length, size); at += smallBlock {
				blocks[at] = true
			}
		}
		if percent := 100 * float64(len(blocks)*smallBlock) / size; percent < 0.99 || percent > 1 {
			t.Errorf("%s change %.3f %%, want 1", c.name, percent)
		}
	}
}
