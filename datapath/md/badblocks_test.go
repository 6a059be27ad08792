package md

import (
	"slices"
	"testing"
)

func TestParseLogWrite(t *testing.T) {
	d := formatted(t, 0)
	superblock, at := d[superblockOffset(testDisk)], superblockOffset(testDisk)
	log := make([]byte, LogSize)
	EncodeLog(log, []Range{{sectorSize, sectorSize}, {mib, maxEntry + blockSize}})
	entries := []Range{{sectorSize, sectorSize}, {mib, maxEntry}, {mib + maxEntry, blockSize}}
	withLog := superblock
	withLog[8] |= featureBadBlocks
	for name, c := range map[string]struct {
		offset      int64
		data        []byte
		want        []Range
		concernsLog bool
	}{
		"the log":                    {at + blockSize, log, entries, true},
		"merged with the superblock": {at, slices.Concat(withLog[:], log), entries, true},
		"a superblock with a log":    {at, withLog[:sectorSize], nil, false},
		"a superblock without one":   {at, superblock[:sectorSize], nil, true},
		"the end of the bitmap":      {at - blockSize, log, nil, false},
	} {
		got, concernsLog, err := ParseLogWrite(testDisk, c.offset, c.data)
		if err != nil || concernsLog != c.concernsLog || !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, %t, %v", name, got, concernsLog, err)
		}
	}
	_, _, err := ParseLogWrite(testDisk, at+blockSize, log[:sectorSize])
	refused(t, err, "only a part")
}

func TestPrepareLogErasesOnlyALogThatWasGivenUp(t *testing.T) {
	for features, want := range map[uint32][]Range{0: nil, featureBadBlocks: {{mib, blockSize}}} {
		d := formatted(t, 0).edit(t, func(raw *rawSuperblock) { raw.Features |= features })
		var log [LogSize]byte
		EncodeLog(log[:], []Range{{mib, blockSize}})
		d[LogOffset(testDisk)] = log
		got, err := PrepareLog(d, testDisk)
		must(t, err)
		if stored, err := readLog(d, testDisk); err != nil || !slices.Equal(got, want) || !slices.Equal(stored, want) {
			t.Errorf("with the features %#x: %v, and %v on the disk: %v", features, got, stored, err)
		}
	}
}
