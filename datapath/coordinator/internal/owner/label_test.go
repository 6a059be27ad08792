package owner

import "testing"

func FuzzLabel(f *testing.F) {
	f.Add([]byte("0123456789abcdef 0b5c3a52-7a1e-4f43-9d0e-5c1f6f1f2a11"))
	f.Add([]byte("../0123456789abc u"))
	f.Fuzz(func(t *testing.T, value []byte) {
		if l := parseLabel(value); l != (VolumeLabel{}) && (len(l.ID) != 16 || l.ID+" "+l.UUID != string(value)) {
			t.Errorf("%q is read as %+v", value, l)
		}
	})
}
