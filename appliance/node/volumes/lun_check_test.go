package volumes

import (
	"testing"

	"lunar/datapath/device"
)

// xfsHead returns the start of a device with an XFS whose UUID begins with id.
func xfsHead(id byte) []byte {
	head := make([]byte, 4096)
	copy(head, "XFSB")
	head[32] = id
	return head
}

// Any read that does not show the volume's file system stops the I/O. The alarm, which also shuts the
// file system down, takes a second blank read.
func TestVerifyLUN(t *testing.T) {
	own, other, blank := xfsHead(1), xfsHead(2), make([]byte, 4096)
	for _, c := range []struct {
		name           string
		reads          [][]byte
		noKey          bool
		refused, alarm bool // after the last read
	}{
		{name: "the volume", reads: [][]byte{own}},
		{name: "no key", reads: [][]byte{own}, noKey: true, refused: true},
		{name: "another file system", reads: [][]byte{own, other}, refused: true, alarm: true},
		{name: "blank once", reads: [][]byte{own, blank}, refused: true},
		{name: "blank twice", reads: [][]byte{blank, blank}, refused: true, alarm: true},
		{name: "blank now and then", reads: [][]byte{blank, own, blank}, refused: true},
		{name: "back again", reads: [][]byte{other, own}},
	} {
		check := &lunCheck{uuid: device.FileSystemID(own)}
		check.noKey.Store(c.noKey)
		var err error
		for _, head := range c.reads {
			err = check.verify(head)
		}
		if (err != nil) != c.refused || (check.alarm() != nil) != c.alarm {
			t.Errorf("%s: error %v, alarm: %v; want refused: %v, alarm: %v",
				c.name, err, check.alarm() != nil, c.refused, c.alarm)
		}
	}
}
