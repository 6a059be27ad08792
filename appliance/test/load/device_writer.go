package load

import (
	"fmt"
	"io"
)

// BlockDevice is a disk behind another initiator, such as a host's multipath map.
type BlockDevice interface {
	io.ReaderAt
	io.WriterAt
}

// DeviceWriter is a BlockWriter for a BlockDevice, which may be another at each call. It is not safe for
// concurrent use.
type DeviceWriter struct{ blocks *BlockWriter }

// NewDeviceWriter returns a writer that owns the first blocks of Block bytes.
func NewDeviceWriter(id uint32, blocks int) *DeviceWriter {
	return &DeviceWriter{NewBlockWriter(nil, id, Direct, nil, nil, 0, blocks)}
}

// Step writes or verifies one block.
func (w *DeviceWriter) Step(d BlockDevice) error {
	b := w.blocks
	block := b.random.IntN(len(b.versions))
	if b.random.IntN(10) >= 6 {
		return w.check(d, block)
	}
	if _, err := d.WriteAt(b.content(block, b.versions[block]+1), b.offset(block)); err != nil {
		return fmt.Errorf("I/O error: %w", err)
	}
	b.versions[block]++
	return nil
}

// Verify reads every block.
func (w *DeviceWriter) Verify(d BlockDevice) error {
	for block := range w.blocks.versions {
		if err := w.check(d, block); err != nil {
			return err
		}
	}
	return nil
}

func (w *DeviceWriter) check(d BlockDevice, block int) error {
	data := make([]byte, Block)
	if _, err := d.ReadAt(data, w.blocks.offset(block)); err != nil {
		return fmt.Errorf("I/O error: %w", err)
	}
	return w.blocks.compare("the device", block, data)
}
