package gate

import (
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// describe reads what rules 2, 4 and 16 need of a copy's metadata.
func describe(d md.Disk, diskSize int64, current bool) (machine.Copy, error) {
	bad, err := md.PrepareLog(d, diskSize)
	if err != nil {
		return machine.Copy{}, err
	}
	bitmap, err := md.ReadBits(d, diskSize)
	if err != nil {
		return machine.Copy{}, err
	}
	// All that precedes the bitmap counts as data, because the array can grow while it runs.
	return machine.Copy{
		DataSize: bitmap.HeaderOffset, ChunkSize: bitmap.ChunkSize, BitsOffset: bitmap.Offset, Bits: bitmap.Bytes,
		LogOffset: md.LogOffset(diskSize), BadBlocks: convert[machine.Extent](bad), Current: current,
	}, nil
}

func convert[To, From md.Range | machine.Extent](ranges []From) (converted []To) {
	for _, r := range ranges {
		converted = append(converted, To(r))
	}
	return converted
}

// noteMetadata tells the machine what a write of metadata contains, and cuts the bad-block log off it.
func (g *gate) noteMetadata(r *link.Request) error {
	l, m := g.leg, g.array.machine
	if at := l.bitmapOffset - r.Offset; at >= 0 {
		if size, isValid := md.ParseChunkSize(r.Data[at:]); isValid {
			m.SetChunkSize(g.number, size)
		}
	}
	bad, concernsLog, err := md.ParseLogWrite(l.diskSize, r.Offset, r.Data)
	if err != nil || !concernsLog {
		return err
	}
	m.SetLog(g.number, convert[machine.Extent](bad))
	r.Length = min(r.Length, md.LogOffset(l.diskSize)-r.Offset)
	r.Data = r.Data[:r.Length]
	return nil
}

func newLogSlot(diskSize int64) *slot {
	return &slot{request: link.Request{
		Command: link.Write, Offset: md.LogOffset(diskSize), Length: md.LogSize, Data: link.Aligned(md.LogSize),
		Tag: uint64(machine.LogTag),
	}}
}

// encodeLog prepares the request of a StoreLog.
func (g *gate) encodeLog() {
	md.EncodeLog(g.leg.slots[machine.LogTag].request.Data, convert[md.Range](g.array.machine.Log(g.number)))
}
