package scsi

import (
	"bytes"
	"testing"
)

func TestLimitOfATransfer(t *testing.T) {
	const blocks, read16, write16 = MaxTransfer / blockSize, 0x88, 0x8A
	b := newTestbed(t, blocks+1, nil)
	data := bytes.Repeat([]byte("pattern"), (MaxTransfer+blockSize)/7+1)[:MaxTransfer+blockSize]
	written, _ := b.inPieces(cdb16(write16, 0, 0, blocks), data[:MaxTransfer], 0, MaxData)
	read, got := b.inPieces(cdb16(read16, 0, 0, blocks), nil, MaxTransfer, MaxData)
	if written.Status != Good || read.Status != Good || !bytes.Equal(got, data[:MaxTransfer]) {
		t.Errorf("write: %v; read: %v, %d bytes", written.Status, read.Status, len(got))
	}
	written, _ = b.inPieces(cdb16(write16, 0, 0, blocks+1), data, 0, MaxData)
	b.wantSense(written, illegalRequest, 0x2400)
	read, _ = b.inPieces(cdb16(read16, 0, 0, blocks+1), nil, len(data), MaxData)
	b.wantSense(read, illegalRequest, 0x2400)
}
