package install

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"lunar/appliance/internal/program"
)

// wipeSize is how much is zeroed at each end of the disk and of each partition. RAID, LVM, LUKS, ZFS and file
// systems keep their signatures within this distance from either end.
const wipeSize = 8 << 20

// writePlan holds all that an installation writes, except the file system of the state partition.
type writePlan struct {
	extents []extent // they do not overlap, and leave out the first sector
	mbr     []byte
	state   partition
	files   []*os.File
}

func (p *writePlan) close() {
	for _, file := range p.files {
		_ = file.Close()
	}
}

func dataExtent(offset int64, data []byte) extent {
	return extent{offset, int64(len(data)), bytes.NewReader(data), xxhash.Sum64(data)}
}

// prepare checks the medium and fills the plan for a disk of the given size. The caller closes the plan, also after
// an error.
func (p *writePlan) prepare(ctx context.Context, medium string, m manifest, size int64) error {
	l := m.layout().grown(size)
	p.state = l.state()
	for _, f := range []struct {
		name, sha    string
		offset, skip int64
	}{{"boot.img", m.Boot, 0, gptSize}, {"root.img", m.Root, l[l.index(slotLabel)].offset(), 0}} {
		file, err := os.Open(filepath.Join(medium, "lunar", f.name))
		if err != nil {
			return damagedMedium(err)
		}
		p.files = append(p.files, file)
		extents, err := fileExtents(ctx, file, f.sha, f.offset, f.skip)
		if err != nil {
			return err
		}
		p.extents = append(p.extents, extents...)
	}
	primary, backup, err := partitionTables(ctx, l, size)
	if err != nil {
		return err
	}
	p.mbr = primary[:sectorSize]
	if _, err := p.files[0].ReadAt(p.mbr[:bootCodeSize], 0); err != nil {
		return damagedMedium(err)
	}
	p.extents = slices.Insert(p.extents, 0, dataExtent(sectorSize, primary[sectorSize:]))
	zeros := make([]byte, chunkSize)
	for _, part := range l {
		p.zero(zeros, part.offset(), min(part.offset()+wipeSize, part.end()))
		p.zero(zeros, part.end()-wipeSize, part.end())
	}
	p.zero(zeros, p.state.end(), size-gptSize)
	p.extents = append(p.extents, dataExtent(size-gptSize, backup))
	return nil
}

// zero appends extents for the part of a range that lies behind the last extent.
func (p *writePlan) zero(zeros []byte, from, to int64) {
	last := p.extents[len(p.extents)-1]
	for at := max(from, last.offset+last.size); at < to; at += chunkSize {
		p.extents = append(p.extents, dataExtent(at, zeros[:min(chunkSize, to-at)]))
	}
}

// partitionTables returns the first and the last gptSize bytes of a disk with the layout. sfdisk works on a sparse
// file, because it would write the disk's MBR too early.
func partitionTables(ctx context.Context, l layout, size int64) (primary, backup []byte, err error) {
	file, err := os.CreateTemp("", "lunar-table")
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, file.Close(), os.Remove(file.Name())) }()
	if err := file.Truncate(size); err != nil {
		return nil, nil, err
	}
	runner := program.Runner{Stdin: strings.NewReader(l.script())}
	if _, err := runner.Output(ctx, "sfdisk", "--quiet", "--no-reread", "--no-tell-kernel", file.Name()); err != nil {
		return nil, nil, err
	}
	primary = make([]byte, gptSize)
	if _, err := file.ReadAt(primary, 0); err != nil {
		return nil, nil, err
	}
	backup = make([]byte, gptSize)
	_, err = file.ReadAt(backup, size-gptSize)
	return primary, backup, err
}
