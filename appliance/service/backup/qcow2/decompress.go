package qcow2

import "fmt"

// setFrames takes the file offsets at which the L2 tables let the compressed clusters begin, and the length of all.
func (d *Decoder) setFrames(starts []int64, length int64) error {
	if len(starts) == 0 {
		return d.damaged("it has no compressed cluster")
	}
	first, last := starts[0], int64(0)
	starts = append(starts, first+length)
	d.Ends = starts[1:]
	for i := range d.Ends {
		if d.Ends[i] -= first; d.Ends[i] <= last || d.Ends[i]-last > 2*d.Cluster {
			return d.damaged("a compressed cluster has an invalid length")
		}
		last = d.Ends[i]
	}
	d.plain, d.frameBuf, d.inflated = make([]byte, d.Cluster), make([]byte, 2*d.Cluster), -1
	d.clip()
	return nil
}

// inflate reads the cluster with that number into d.plain.
func (d *Decoder) inflate(number int64) error {
	if number == d.inflated {
		return nil
	}
	start, end := d.layout.frame(number)
	frame := d.frameBuf[:end-start]
	if err := d.read(frame, d.layout.data+start); err != nil {
		return err
	}
	if out, err := decompressor().DecodeAll(frame, d.plain[:0]); err != nil || len(out) != len(d.plain) {
		return d.damaged(fmt.Sprintf("its cluster at %d cannot be decompressed", d.layout.index.offsetOf(number)))
	}
	d.inflated = number
	return nil
}

func (d *Decoder) readCompressed(p []byte, off int64) error {
	for len(p) > 0 {
		if err := d.inflate(d.layout.index.numberAt(off)); err != nil {
			return err
		}
		n := copy(p, d.plain[off%d.Cluster:])
		p, off = p[n:], off+int64(n)
	}
	return nil
}

// inflateRest proves that the clusters which were not asked for yet can be decompressed.
func (d *Decoder) inflateRest() error {
	for number := d.inflated + 1; number < int64(len(d.Ends)); number++ {
		if err := d.inflate(number); err != nil {
			return err
		}
	}
	return nil
}
