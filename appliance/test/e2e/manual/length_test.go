package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab/readme"
)

// maxWords bounds the hand-written words of all Markdown files together, as wc counts them.
const maxWords = 45_000

// TestWordLimit exempts only the parts that TestGeneratedReference compares with the code.
func TestWordLimit(t *testing.T) {
	words, project := 0, os.DirFS(readme.Root)
	check(t, fs.WalkDir(project, ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (path == "build" || path != "." && strings.HasPrefix(entry.Name(), ".")):
			return fs.SkipDir
		case filepath.Ext(path) != ".md":
			return nil
		}
		text, err := fs.ReadFile(project, path)
		if generators[strings.TrimPrefix(path, "appliance/docs/")] != nil {
			text = generatedPart.ReplaceAll(text, nil)
		}
		words += len(strings.Fields(string(text)))
		return err
	}))
	t.Logf("the documentation has %d hand-written words", words)
	if words >= maxWords {
		t.Errorf("the limit is below %d words: remove repetition, or explain a design beside its code", maxWords)
	}
}
