package drbd

import (
	"encoding/binary"
	"testing"
)

func FuzzSuperblock(f *testing.F) {
	valid := make([]byte, metadataBlock)
	binary.BigEndian.PutUint32(valid[magicField:], cleanMagic)
	binary.BigEndian.PutUint64(valid[generationField:], 7)
	f.Add(valid)
	f.Add(valid[:100])
	f.Fuzz(func(t *testing.T, block []byte) {
		if s, ok := parseSuperblock(block); ok && (s.Generation|s.Base)&roleBit != 0 {
			t.Errorf("the role counts as a part of the generation: %+v", s)
		}
	})
}
