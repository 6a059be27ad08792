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

func TestPlainSMBFolderStagesNothing(t *testing.T) {
	s := openAsSMB(t, "a"+partSuffix)
	must(t, s.root.Mkdir("a", 0o700))
	if s.moveIntoPlace("a") == nil {
		t.Fatal("a file has replaced a folder")
	}
	_, err := s.root.Stat("a" + partSuffix)
	must(t, err)
}

func TestDeleteRemovesStagedFile(t *testing.T) {
	s := openAsSMB(t, "a", "a"+stagedSuffix)
	must(t, s.Delete(t.Context(), []Entry{{Name: "a"}}))
	if left, err := fs.ReadDir(s.root.FS(), "."); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}
