package timeseries

import (
	"encoding/binary"
	"hash/crc32"
	"math"
)

// A segment file is a sequence of frames. Numbers are little-endian.
//
//	uint32   length of the body
//	uint32   CRC-32C of the body
//	int64    start, in Unix seconds
//	float32  seconds that were measured
//	uint16   number of names that this frame adds to the segment; each follows as a uint16 length and its bytes
//	rows     the uint16 index of a name, and six float32
//
// A frame without rows is a gap marker. It replaces damage that was cut off, so that queries still report the gap.
const (
	headerBytes = 8
	fixedBytes  = 14
	rowBytes    = 2 + 4*len(values{})

	// MaxSeries bounds the names in a segment, and in a step that is being summed. Further names are not recorded.
	MaxSeries = 1 << 15
	maxName   = 8 << 10
)

var (
	order      = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

type values = [6]float32

// frame is one measurement in a segment. It refers to the buffer that the segment was read into.
type frame struct {
	start   int64
	seconds float32
	rows    []byte
}

// each calls fn for every row.
func (f frame) each(fn func(index int, v values)) {
	for rest := f.rows; len(rest) > 0; rest = rest[rowBytes:] {
		var v values
		for i := range v {
			v[i] = math.Float32frombits(order.Uint32(rest[2+4*i:]))
		}
		fn(int(order.Uint16(rest)), v)
	}
}

// encodeFrame returns a frame, and adds its new names to indexes.
func encodeFrame(indexes map[string]int, start int64, seconds float32, rows map[string]values) []byte {
	known := len(indexes)
	out := make([]byte, headerBytes+fixedBytes)
	table := make([]byte, 0, len(rows)*rowBytes)
	add := func(name string, v values) {
		index, ok := indexes[name]
		if !ok {
			if len(indexes) >= MaxSeries || len(name) > maxName {
				return
			}
			index = len(indexes)
			indexes[name] = index
			out = append(order.AppendUint16(out, uint16(len(name))), name...)
		}
		table = order.AppendUint16(table, uint16(index))
		for _, value := range v {
			table = order.AppendUint32(table, math.Float32bits(value))
		}
	}
	add(Total, rows[Total]) // first, so that it always has room
	for name, v := range rows {
		if name != Total {
			add(name, v)
		}
	}
	out = append(out, table...)
	body := out[headerBytes:]
	order.PutUint64(body, uint64(start))
	order.PutUint32(body[8:], math.Float32bits(seconds))
	order.PutUint16(body[12:], uint16(len(indexes)-known))
	return sealFrame(out)
}

func gapMarker() []byte { return sealFrame(make([]byte, headerBytes+fixedBytes)) }

// sealFrame fills in the header.
func sealFrame(out []byte) []byte {
	body := out[headerBytes:]
	order.PutUint32(out, uint32(len(body)))
	order.PutUint32(out[4:], crc32.Checksum(body, castagnoli))
	return out
}

// segmentContent is the part of a segment before its first damaged frame.
type segmentContent struct {
	names  []string
	frames []frame
	length int // bytes
	hasGap bool
	end    int64 // of the segment's period; scan sets it
}

func decodeSegment(data []byte) (c segmentContent) {
	for len(data) >= headerBytes {
		length := int(order.Uint32(data))
		if length < fixedBytes || length > len(data)-headerBytes {
			break
		}
		body := data[headerBytes:][:length]
		if crc32.Checksum(body, castagnoli) != order.Uint32(data[4:]) || !c.addFrame(body) {
			break
		}
		c.length += headerBytes + length
		data = data[headerBytes+length:]
	}
	return c
}

// addFrame reports whether the body is valid. It changes nothing otherwise.
func (c *segmentContent) addFrame(body []byte) bool {
	names := c.names
	rest := body[fixedBytes:]
	for range order.Uint16(body[12:]) {
		if len(rest) < 2 || len(rest) < 2+int(order.Uint16(rest)) {
			return false
		}
		end := 2 + int(order.Uint16(rest))
		names = append(names, string(rest[2:end]))
		rest = rest[end:]
	}
	if len(rest)%rowBytes != 0 || len(names) > MaxSeries {
		return false
	}
	for at := 0; at < len(rest); at += rowBytes {
		if int(order.Uint16(rest[at:])) >= len(names) {
			return false
		}
	}
	c.names = names
	if len(rest) == 0 {
		c.hasGap = true
		return true
	}
	c.frames = append(c.frames, frame{int64(order.Uint64(body)), math.Float32frombits(order.Uint32(body[8:])), rest})
	return true
}
