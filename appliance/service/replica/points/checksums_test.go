package points

import (
	"math"
	"testing"

	"lunar/appliance/service/replica/roles"
)

func FuzzExtents(f *testing.F) {
	f.Add(int64(0), int64(sumBlock))
	f.Add(int64(math.MaxInt64&^(sumBlock-1)), int64(sumBlock))
	f.Fuzz(func(t *testing.T, off, n int64) {
		const size = 1 << 40
		err := checkExtents([]roles.Extent{{Off: off, Len: n}}, func(string) int64 { return size })
		if err == nil && (off < 0 || off+n <= off || off+n > size || n > sliceLength || n%sumBlock != 0) {
			t.Errorf("%d bytes at %d are accepted", n, off)
		}
	})
}
