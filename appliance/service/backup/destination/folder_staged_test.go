package destination

import (
	"io/fs"
	"testing"
	"time"
)

func openAsSMB(t *testing.T, files ...string) *folderStore {
	s, err := openFolder(t.Context(), t.TempDir(), time.Minute)
	must(t, err)
	t.Cleanup(s.Close)
	s.smb = true
	for _, name := range files {
		must(t, s.root.WriteFile(name, nil, 0o600))
	}
	return s
}

// The rename fails and the old file disappears, as it does on a server where that file is open.
func TestFailedReplacementOnSMBKeepsTheNewFile(t *testing.T) {
	s := openAsSMB(t)
	must(t, s.root.MkdirAll("f/a", 0o700))
	must(t, s.root.WriteFile("f/a"+partSuffix, []byte("merged"), 0o600))
	if s.moveIntoPlace("f/a") == nil {
		t.Fatal("a file has replaced a folder")
	}
	must(t, s.root.Remove("f/a"))
	current, err := s.openCurrent("f/a", "")
	must(t, err)
	must(t, current.Close())
	must(t, s.Claim(t.Context(), "f"))
	if data, err := s.root.ReadFile("f/a"); string(data) != "merged" {
		t.Errorf("after the next claim the file has %q, %v", data, err)
	}
}

func TestDeleteRemovesStagedFile(t *testing.T) {
	s := openAsSMB(t, "a", "a"+stagedSuffix)
	must(t, s.Delete(t.Context(), []Entry{{Name: "a"}}))
	if left, err := fs.ReadDir(s.root.FS(), "."); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}
