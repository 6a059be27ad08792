package export

import (
	"strings"
	"testing"

	"lunar/iscsi"
)

func TestAttachedTargetKeepsItsName(t *testing.T) {
	const want = "iqn.2026-01.lunar.image:san-vm-1.raw-s:01c2b947f05ac6d740cefa20"
	if got := attachedTarget("0123456789abcdef", "San/vm_1.raw@s"); got != want {
		t.Fatalf("got %s, want %s", got, want)
	}
}

func FuzzAttachedTarget(f *testing.F) {
	f.Add("a_b", "A-b")
	f.Add(strings.Repeat("ä x", 200), "\xff")
	f.Fuzz(func(t *testing.T, path, other string) {
		name := attachedTarget("1", path)
		if err := iscsi.ValidName(name); err != nil || name != strings.ToLower(name) {
			t.Fatalf("%q: %v", name, err)
		}
		if name == attachedTarget("2", path) || path != other && name == attachedTarget("1", other) {
			t.Fatalf("two images have the target %s", name)
		}
	})
}
