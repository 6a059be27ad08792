package manual

import (
	"io/fs"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab/readme"
)

// maxGuideWords bounds the words of the guide, as wc counts them. An administrator reads the guide whole, whereas the
// reference and development pages are for look-up and have no limit.
const maxGuideWords = 20_000

func TestWordLimit(t *testing.T) {
	project := os.DirFS(readme.Root)
	pages, err := fs.Glob(project, "appliance/docs/*.md")
	check(t, err)
	words := 0
	for _, page := range pages {
		text, err := fs.ReadFile(project, page)
		check(t, err)
		words += len(strings.Fields(string(text)))
	}
	t.Logf("the guide has %d words on %d pages", words, len(pages))
	if words == 0 || words > maxGuideWords {
		t.Errorf("the guide must have between 1 and %d words: remove repetition, or move details to the reference", maxGuideWords)
	}
}
