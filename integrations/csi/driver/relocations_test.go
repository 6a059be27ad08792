package driver

import (
	"io/fs"
	"strings"
	"testing"
)

func FuzzRelocations(f *testing.F) {
	f.Add("Volume1=Volume1/south", "Volume1/kubernetes/pvc-1.img@s")
	f.Add("A/k=B/x/k/,A=C", "A/kk/a")
	f.Add("A=../B,=", "A/b")
	f.Fuzz(func(t *testing.T, pairs, id string) {
		all, err := parseRelocations(strings.Split(pairs, ","))
		if err != nil || !fs.ValidPath(id) {
			return
		}
		name := presentName(all, id)
		if back := (&Controller{relocated: all}).idOf(name); !fs.ValidPath(name) || presentName(all, back) != name {
			t.Errorf("%q leads to %q, whose ID is %q", id, name, back)
		}
	})
}
