package csi

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

// lastRelease is 0.8.
const lastRelease = "f757200e"

func (s *testSite) releaseDir() string { return labtest.ReleaseDir(s.ctx, s.t, s.lab, lastRelease) }

func TestWithOldLunar(t *testing.T) {
	s := openSite(t, 10*time.Minute)
	s.serve(s.releaseDir())
	s.testAccess()
	s.testClones()
	s.testAnswers()
	s.checkEmpty()
}

// TestOldDriver runs the released controller with this Lunar, and then upgrades it under an attached volume.
func TestOldDriver(t *testing.T) {
	s := openSite(t, 10*time.Minute)
	current := s.program
	s.program = filepath.Join(s.releaseDir(), "lunar-csi")
	s.serve("")
	s.testAccess()
	s.testClones()
	v := s.volume("pvc-old", "", mib)
	s.must(v.create())
	s.must(v.attach("a"))
	s.must(s.qemuIO(v.published, "write -P 4 0 1M"))
	s.must(v.snapshot())
	published := v.published

	s.program = current
	s.useKeys(firstKey)
	s.must(v.create())
	s.must(v.attach("a"))
	if v.published["initiator"] != published["initiator"] || v.published["chapUser"] != "" {
		t.Errorf("%v has become %v", published, v.published)
	}
	s.must(s.qemuIO(published, "read -P 4 0 1M"))
	restored := v.clone("pvc-restored")
	s.must(restored.create())
	s.must(v.detach("a"))
	s.checkShutOut(published)
	s.must(v.attach("a"))
	s.must(v.inquire(firstKey))
	s.must(errors.Join(v.detach("a"), v.deleteSnapshot(), v.delete(), restored.delete()))
	s.checkEmpty()
}
