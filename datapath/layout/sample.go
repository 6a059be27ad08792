package layout

import "slices"

const (
	maxSampleBlocks = 1024
	sampleBlockSize = 4096
	// samplePhase keeps the sample away from aligned blocks, where guests keep the metadata that every clone changes.
	samplePhase = 0x1e3779b97f4a7c15
)

// Sample has every 2^Level-th device block of a file's data. The choice depends only on the block's address, so files
// that share blocks have sampled blocks in common. The zero value is the sample of an empty file.
type Sample struct {
	Level  uint8
	Blocks []SampledBlock
}

// SampledBlock is a block's number in its file and on the device.
type SampledBlock struct{ File, Device int64 }

// Add samples the file's next extent.
func (s *Sample) Add(e Extent) {
	if !e.State.Readable() || e.State.Zero() {
		return
	}
	first, end := e.DevOff/sampleBlockSize, (e.DevOff+e.Len)/sampleBlockSize
	for block := s.next(first); block < end; block = s.next(block + 1) {
		s.Blocks = append(s.Blocks, SampledBlock{e.FileOff/sampleBlockSize + block - first, block})
		if len(s.Blocks) > maxSampleBlocks {
			s.thinOut()
		}
	}
}

// next returns the first sampled block that is not before block.
func (s *Sample) next(block int64) int64 { return block + (samplePhase-block)&(1<<s.Level-1) }

func (s *Sample) thinOut() {
	const maxLevel = 40
	s.Level = min(s.Level+1, maxLevel)
	s.Blocks = slices.DeleteFunc(s.Blocks, func(b SampledBlock) bool { return s.next(b.Device) != b.Device })
	s.Blocks = s.Blocks[:min(len(s.Blocks), maxSampleBlocks)] // a file can repeat one device block
}

// Bytes estimates the file's data.
func (s *Sample) Bytes() int64 { return int64(len(s.Blocks)) * sampleBlockSize << s.Level }

// Shared estimates the data that two files share at equal offsets. It errs low, the more so the coarser a sample is.
func (s *Sample) Shared(other *Sample) int64 {
	common, rest := int64(0), other.Blocks
	for _, b := range s.Blocks {
		for len(rest) > 0 && rest[0].File < b.File {
			rest = rest[1:]
		}
		if len(rest) > 0 && rest[0] == b {
			common++
		}
	}
	return max(0, common-1) * sampleBlockSize << max(s.Level, other.Level)
}
