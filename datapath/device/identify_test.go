package device

import "testing"

func TestPage83(t *testing.T) {
	page := []byte{0, 0x83, 0, 0,
		2, 1, 0, 4, 'L', 'N', 'R', '1',
		1, 0x13, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8, // a target port's NAA: not the unit's
		1, 3, 0, 8, 0x60, 1, 2, 3, 4, 5, 6, 7}
	page[3] = byte(len(page) - 4)
	if got := wwidsOfPage83(page)[0]; got != "naa.6001020304050607" {
		t.Fatal(got)
	}
	if got := wwidsOfPage83(page[:12])[0]; got != "t10.LNR1" {
		t.Fatal(got)
	}
}

func FuzzPage83(f *testing.F) {
	f.Add([]byte{0, 0x83, 0, 12, 1, 3, 0, 8, 0x60, 1, 2, 3, 4, 5, 6, 7})
	f.Fuzz(func(_ *testing.T, page []byte) { wwidsOfPage83(page) })
}

func FuzzProbe(f *testing.F) {
	f.Add([]byte("XFSB"), []byte{})
	f.Add(append(make([]byte, 1080), 0x53, 0xef), []byte("EFI PART"))
	f.Fuzz(func(t *testing.T, head, tail []byte) {
		found := identifyContent(head, tail)
		if len(found) == 0 && (!allZero(head) || !allZero(tail)) {
			t.Fatal("something there was called nothing")
		}
	})
}
