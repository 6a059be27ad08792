package model

import (
	"encoding/binary"
	"slices"

	"lunar/appliance/test/load"
)

var be = binary.BigEndian

func readCommand(s sectorRange) command {
	return command{cdb: load.Read(s.offset(), s.bytes()), in: int(s.bytes())}
}

// diskReadCommand returns a READ that bypasses the node's read cache.
func diskReadCommand(s sectorRange) command {
	return command{cdb: load.ReadFUA(s.offset(), s.bytes()), in: int(s.bytes())}
}

func writeCommand(s sectorRange, data []byte, fua bool) command {
	return command{cdb: load.Write(s.offset(), s.bytes(), fua), out: data, fua: fua}
}

func compareAndWriteCommand(s sectorRange, expected, data []byte) command {
	return command{cdb: load.CompareAndWrite(s.offset(), byte(s.count)), out: slices.Concat(expected, data)}
}

// unmapCommand returns an UNMAP with a descriptor for each span.
func unmapCommand(spans ...sectorRange) command {
	list := make([]byte, 8)
	for _, s := range spans {
		list = be.AppendUint64(list, uint64(s.first))
		list = be.AppendUint64(list, uint64(s.count)<<32)
	}
	be.PutUint16(list, uint16(len(list)-2))
	be.PutUint16(list[2:], uint16(len(list)-8))
	return command{cdb: []byte{0x42, 8: byte(len(list))}, out: list}
}

func writeSameCommand(s sectorRange, content string, unmap bool) command {
	cdb := []byte{0x93, 15: 0}
	if unmap {
		cdb[1] = 0x08
	}
	be.PutUint64(cdb[2:], uint64(s.first))
	be.PutUint32(cdb[10:], uint32(s.count))
	return command{cdb: cdb, out: []byte(content)}
}

// copyCommand returns an EXTENDED COPY (LID1) of one segment between the units with these NAAs.
func copyCommand(source []byte, from sectorRange, destination []byte, to int) command {
	const unitLength, segmentLength = 32, 28
	list := []byte{1: 3 << 3, 3: 2 * unitLength, 11: segmentLength, 15: 0} // no list identifier
	for _, naa := range [][]byte{source, destination} {
		unit := []byte{0xE4, 4: 1, 5: 3, 7: byte(len(naa)), 30: sectorSize >> 8, unitLength - 1: 0}
		copy(unit[8:], naa)
		list = append(list, unit...)
	}
	list = append(list, 0x02, 0, 0, segmentLength-4, 0, 0, 0, 1, 0, 0)
	list = be.AppendUint16(list, uint16(from.count))
	list = be.AppendUint64(list, uint64(from.first))
	list = be.AppendUint64(list, uint64(to))
	return command{cdb: []byte{0x83, 13: byte(len(list))}, out: list}
}

func flushCommand() command { return command{cdb: []byte{0x35}} }

// writeCacheCommand returns a MODE SELECT (6) of the caching page.
func writeCacheCommand(on bool) command {
	list := []byte{4: 0x08, 5: 0x12, 23: 0}
	if on {
		list[6] = 0x04
	}
	return command{cdb: []byte{0x15, 0x10, 4: byte(len(list))}, out: list}
}

// statusCommand returns a GET LBA STATUS from a sector on.
func statusCommand(first int) command {
	const length = 8 + 64*16
	cdb := []byte{0x9E, 0x12, 15: 0}
	be.PutUint64(cdb[2:], uint64(first))
	be.PutUint32(cdb[10:], length)
	return command{cdb: cdb, in: length}
}

// holesOf returns the spans that an answer to GET LBA STATUS does not call mapped.
func holesOf(answer []byte) (holes []sectorRange) {
	for d := range slices.Chunk(answer[8:], 16) {
		if d[12]&0xF != 0 {
			holes = append(holes, sectorRange{int(be.Uint64(d)), int(be.Uint32(d[8:]))})
		}
	}
	return holes
}

// reportLUNsCommand has room for every LUN that a target can have.
func reportLUNsCommand() command { return command{cdb: []byte{0xA0, 8: 0x10, 11: 0}, in: 0x1000} }

func capacityCommand() command { return command{cdb: load.Capacity(), in: 32} }
