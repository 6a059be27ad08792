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

// maxGuideWarnings bounds the guide's warning boxes, which are for physical limits and explicit destructive choices.
const maxGuideWarnings = 25

// guidePages returns the text of each page of the guide.
func guidePages(t *testing.T) (texts []string) {
	t.Helper()
	project := os.DirFS(readme.Root)
	pages, err := fs.Glob(project, "appliance/docs/*.md")
	check(t, err)
	for _, page := range pages {
		text, err := fs.ReadFile(project, page)
		check(t, err)
		texts = append(texts, string(text))
	}
	return texts
}

func TestWarningLimit(t *testing.T) {
	boxes := strings.Count(strings.Join(guidePages(t), "\n"), "> **Warning")
	if boxes == 0 || boxes > maxGuideWarnings {
		t.Errorf("the guide has %d warning boxes, but must have between 1 and %d: remove a danger from the product",
			boxes, maxGuideWarnings)
	}
}

func TestWordLimit(t *testing.T) {
	pages := guidePages(t)
	words := len(strings.Fields(strings.Join(pages, "\n")))
	t.Logf("the guide has %d words on %d pages", words, len(pages))
	if words == 0 || words > maxGuideWords {
		t.Errorf("the guide must have between 1 and %d words: remove repetition, or move details to the reference", maxGuideWords)
	}
}
