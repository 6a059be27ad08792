package stream

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
)

// Source is an image of the point that is sent. Several goroutines read at once, in whole sectors of
// 512 bytes, the image's last one included. No method may use p after it has returned.
type Source interface {
	ReadAt(ctx context.Context, p []byte, off int64) error
}

// Sink is the file that receives an image. It has the image's size already. Its methods are called like
// that of a Source, and must return when ctx ends.
type Sink interface {
	Source
	WriteAt(ctx context.Context, p []byte, off int64) error
	// Discard makes all of a range read as zeroes.
	Discard(ctx context.Context, off, n int64) error
	// Sync makes durable what the file holds. It is called only after one of the other methods.
	Sync(ctx context.Context) error
}

// Basis is what the receiver's file holds before a transfer.
type Basis int

// What a transfer can build on.
const (
	Unknown Basis = iota // anything: sums are compared
	Empty                // only zeroes: Map.Data is sent
	Base                 // the image that Map.Changes refer to, cut or extended to the new size
	Similar              // like Base, but the changed ranges are compared by sums
)

// SourceImage is an image at the sender.
type SourceImage struct {
	Key    string
	Size   int64
	Basis  Basis
	Map    coordinator.SnapshotMap
	Source Source // is not used if there is nothing to read
}

// SinkImage is an image at the receiver.
type SinkImage struct {
	Key  string
	Size int64
	Sink Sink // is not used if the sender has nothing to say of it
}

// Counts tells how far a transfer has come. It leaves out what was done before its checkpoint.
type Counts struct {
	Waiting int64 // bytes that are still to be sent or compared; the receiver learns of it a little late
	Changed int64 // bytes that were written or discarded
	Sent    int64 // bytes of data, before compression
	Wire    int64 // bytes of all batches as they travelled, without repetitions
}

// imageRow lays images end to end, each in whole sectors.
type imageRow struct {
	ends   []int64 // the position after each image
	digest [digestSize]byte
}

// newImageRow takes the key and size of each of n images from describe.
func newImageRow(n int, describe func(i int) (key string, size int64)) (*imageRow, error) {
	row, hash := &imageRow{}, sha256.New()
	for i := range n {
		key, size := describe(i)
		if size < 0 || size > layout.MaxSize || layout.Sectors(size) > math.MaxInt64-row.end() {
			return nil, fmt.Errorf("image %q has an invalid size of %d bytes", key, size)
		}
		row.ends = append(row.ends, row.end()+layout.Sectors(size))
		hash.Write(binary.BigEndian.AppendUint64(fmt.Appendf(nil, "%q", key), uint64(size)))
	}
	copy(row.digest[:], hash.Sum(nil))
	return row, nil
}

func (r *imageRow) start(image int) int64 {
	if image == 0 {
		return 0
	}
	return r.ends[image-1]
}

func (r *imageRow) size(image int) int64 { return r.ends[image] - r.start(image) }

func (r *imageRow) end() int64 { return r.start(len(r.ends)) }

func (r *imageRow) checkCheckpoint(position int64) error {
	if position < 0 || position > r.end() || position%layout.Sector != 0 {
		return fmt.Errorf("the checkpoint %d is not a sector boundary within the images' %d bytes", position, r.end())
	}
	return nil
}
