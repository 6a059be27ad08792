package model

import (
	"fmt"
	"strings"

	"lunar/appliance/test/load"
)

const (
	sectorSize   = load.Sector
	blockSectors = load.Block / sectorSize
	mibSectors   = mib / sectorSize
	mib          = 1 << 20
	stampSize    = 64
)

var zeroSector = string(make([]byte, sectorSize))

// stamp returns a sector's content, which names the image, the sector and the change that wrote it.
func stamp(image string, sector, version int) string {
	line := fmt.Sprintf("%-*s\n", stampSize-1, fmt.Sprintf("%s sector %d version %d", image, sector, version))
	return strings.Repeat(line, sectorSize/stampSize)
}

// stamps returns the stamps of all sectors of s.
func stamps(image string, s sectorRange, version int) []byte {
	data := make([]byte, 0, s.bytes())
	for sector := s.first; sector < s.end(); sector++ {
		data = append(data, stamp(image, sector, version)...)
	}
	return data
}

// describe names a sector's content, or each of its parts if they differ.
func describe(content string) string {
	var parts []string
	for at, last := 0, ""; at < len(content); at += stampSize {
		part := content[at : at+stampSize]
		switch part {
		case last:
		case zeroSector[:stampSize]:
			parts = append(parts, "zeroes")
		default:
			parts = append(parts, fmt.Sprintf("%q", strings.TrimSpace(part)))
		}
		last = part
	}
	return strings.Join(parts, " then ")
}

// sectorRange is a range of sectors.
type sectorRange struct{ first, count int }

func (s sectorRange) end() int                    { return s.first + s.count }
func (s sectorRange) offset() int64               { return int64(s.first) * sectorSize }
func (s sectorRange) bytes() int64                { return int64(s.count) * sectorSize }
func (s sectorRange) overlaps(o sectorRange) bool { return s.first < o.end() && o.first < s.end() }
func (s sectorRange) String() string              { return fmt.Sprintf("sectors %d to %d", s.first, s.end()-1) }

// hull returns the least span that holds both.
func (s sectorRange) hull(o sectorRange) sectorRange {
	first := min(s.first, o.first)
	return sectorRange{first, max(s.end(), o.end()) - first}
}
