package points

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"maps"
	"math"
	"slices"
	"sort"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// An extent's checksum is the SHA-256 of its blocks that are not all zeroes, each preceded by its offset. So it does
// not depend on where a site has holes, and holes are never read. sumBlock is part of the protocol.
const (
	sumBlock    = 64 << 10
	sumRead     = 4 << 20          // bytes of one read
	extentRead  = 64 << 20         // bytes that are read for one extent
	sliceTime   = 10 * time.Second // after which a call begins no further extent
	sliceLength = 256 << 30        // of all extents of a call, with their holes
)

var zeroBlock [sumBlock]byte

// extentReader computes checksums of one point.
type extentReader struct {
	*groupVolume
	point *wholePoint
	byKey map[string]int
	open  *openFiles
	buf   []byte

	key  string               // of the image that is being read
	data []coordinator.Change // of that image
}

func (r *Replica) readExtents(
	ctx context.Context, p roles.Point, read func(*extentReader) ([]roles.Extent, error),
) ([]roles.Extent, error) {
	return resultOn(r, func(g *groupVolume) ([]roles.Extent, error) {
		point, err := g.readWhole(ctx, g.newSnapshotIndex(), p.Stored)
		if err != nil {
			return nil, err
		}
		point.dropIncomplete()
		x := &extentReader{
			groupVolume: g, point: point, byKey: point.indexByKey(), open: newOpenFiles(g.io, false),
			buf: make([]byte, sumRead),
		}
		extents, err := read(x)
		return extents, errors.Join(err, x.open.closeUnused(ctx))
	})
}

// Checksums implements roles.Volume.
func (r *Replica) Checksums(ctx context.Context, p roles.Point, from string, offset int64) ([]roles.Extent, error) {
	return r.readExtents(ctx, p, func(x *extentReader) (extents []roles.Extent, _ error) {
		var began time.Time
		left := int64(sliceLength)
		for _, key := range slices.Sorted(maps.Keys(x.byKey)) {
			off, size := int64(0), x.sizeOf(key)
			if key < from || key == from && offset >= size {
				continue
			} else if key == from {
				off = offset
			}
			for off < size {
				e, err := x.sum(ctx, roles.Extent{Key: key, Off: off, Len: min(size-off, left)}, extentRead)
				extents = append(extents, e)
				off += e.Len
				left -= e.Len
				began = cmp.Or(began, time.Now()) // the first extent may have waited for a large map
				if err != nil || e.Sum == "" || left == 0 || len(extents) == roles.MaxExtents ||
					time.Since(began) > sliceTime {
					return extents, err
				}
			}
		}
		return extents, nil
	})
}

// Recompute implements roles.Volume.
func (r *Replica) Recompute(ctx context.Context, p roles.Point, theirs []roles.Extent) ([]roles.Extent, error) {
	return r.readExtents(ctx, p, func(x *extentReader) (own []roles.Extent, _ error) {
		if err := checkExtents(theirs, x.sizeOf); err != nil {
			return nil, err
		}
		for _, e := range theirs {
			e, err := x.sum(ctx, roles.Extent{Key: e.Key, Off: e.Off, Len: e.Len}, math.MaxInt64)
			if err != nil {
				return nil, err
			}
			own = append(own, e)
		}
		return own, nil
	})
}

// checkExtents refuses extents that no site would send.
func checkExtents(extents []roles.Extent, sizeOf func(key string) int64) error {
	left := int64(sliceLength)
	for _, e := range extents {
		if e.Off < 0 || e.Len <= 0 || e.Len > min(left, sizeOf(e.Key)-e.Off) || (e.Off|e.Len)%sumBlock != 0 {
			return api.Errorf(api.Invalid, "an extent of the comparison is not in the point")
		}
		left -= e.Len
	}
	return nil
}

// sizeOf returns the size of an image in whole blocks, or 0 for an unknown key.
func (x *extentReader) sizeOf(key string) int64 {
	i, ok := x.byKey[key]
	if !ok {
		return 0
	}
	return layout.Range{Len: x.point.Images[i].Size}.Align(sumBlock).Len
}

// sum completes an extent. It shortens the extent after reading limit bytes, or more data than any extent has.
func (x *extentReader) sum(ctx context.Context, e roles.Extent, limit int64) (roles.Extent, error) {
	i := x.byKey[e.Key]
	e.Image = x.imageName(x.pathOf(x.point.Images[i].path()))
	if err := x.mapData(ctx, e.Key); err != nil {
		return e, err
	}
	hash := sha256.New()
	for off := e.Off; ; {
		r := x.nextData(layout.Range{Off: off, Len: e.Off + e.Len - off})
		if r.Len <= 0 {
			break
		}
		if limit <= 0 || e.Data > extentRead+sumRead {
			e.Len = r.Off - e.Off
			break
		}
		if err := x.read(ctx, x.point.files[i], r); isMediumError(err) && ctx.Err() == nil {
			e.Len = r.End() - e.Off
			return e, nil
		} else if err != nil {
			return e, err
		}
		for off = r.Off; off < r.End(); off += sumBlock {
			if block := x.buf[off-r.Off:][:sumBlock]; !bytes.Equal(block, zeroBlock[:]) {
				hash.Write(binary.BigEndian.AppendUint64(nil, uint64(off)))
				hash.Write(block)
				e.Data += sumBlock
			}
		}
		limit -= r.Len
	}
	e.Sum = hex.EncodeToString(hash.Sum(nil))
	return e, nil
}

func isMediumError(err error) bool {
	return errors.Is(err, unix.EIO) || errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EILSEQ)
}

// mapData finds the data of an image. A node that is not the coordinator has to read the holes too.
func (x *extentReader) mapData(ctx context.Context, key string) error {
	if key == x.key {
		return nil
	}
	f := x.point.files[x.byKey[key]]
	x.key = key
	x.data = []coordinator.Change{{Range: layout.Range{Len: f.Size}}}
	c := x.deps.Coordinator(x.volume)
	if c == nil {
		return nil
	}
	m, err := c.Comparer.MapSnapshot(ctx, f, protocol.Snapshot{})
	x.data = m.Data
	return err
}

// nextData returns the first blocks within a range that may have data.
func (x *extentReader) nextData(within layout.Range) layout.Range {
	i := sort.Search(len(x.data), func(i int) bool { return x.data[i].End() > within.Off })
	if i == len(x.data) {
		return layout.Range{}
	}
	r := x.data[i].Align(sumBlock).Intersect(within)
	r.Len = min(r.Len, sumRead)
	return r
}

// read fills buf, with zeroes beyond the end of the image.
func (x *extentReader) read(ctx context.Context, f protocol.Snapshot, r layout.Range) error {
	n := max(0, min(r.Len, f.Size-r.Off))
	err := (&snapshotSource{x.groupVolume, x.open, f}).read(ctx, x.buf[:layout.Sectors(n)], r.Off)
	clear(x.buf[n:r.Len])
	return err
}
