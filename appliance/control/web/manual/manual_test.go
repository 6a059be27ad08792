package manual

import (
	"io/fs"
	"net/url"
	"strings"
	"testing"
	"testing/fstest"

	"lunar/appliance/docs"
)

func TestLinksAndPicturesResolve(t *testing.T) {
	pages, err := Pages(docs.Files)
	if err != nil {
		t.Fatal(err)
	}
	sections := map[string]bool{}
	links := map[string]string{}
	for name, page := range pages {
		page.walk(func(e *Element) {
			sections[url.Values{"page": {name}, "section": {e.Attributes["id"]}}.Encode()] = true
			if query, ok := strings.CutPrefix(e.Attributes["href"], "#/manual?"); ok {
				links[query] = name
			}
			if file, ok := strings.CutPrefix(e.Attributes["src"], URLPrefix); ok {
				if _, err := fs.Stat(docs.Files, file); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			}
		})
	}
	if len(links) < len(pages) {
		t.Errorf("%d pages have only %d links", len(pages), len(links))
	}
	for query, name := range links {
		if !sections[query] {
			t.Errorf("%s links to the missing section %s", name, query)
		}
	}
}

// The console follows the first link in a problem's row.
func TestEveryProblemLinksToASection(t *testing.T) {
	text, err := docs.Files.ReadFile("reference/problems.md")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "| `") && !strings.Contains(line, "](") {
			t.Errorf("no link in %s", line)
		}
	}
}

func FuzzPages(f *testing.F) {
	f.Add("# A\n<script>x</script>\n\n[a](javascript:x) [b](../b.md) [c](#a) ![d](//d)\n\n|a|\n|-:|\n|`<b>`|\n")
	f.Fuzz(func(t *testing.T, source string) {
		pages, err := Pages(fstest.MapFS{"a.md": {Data: []byte(source)}})
		if err != nil {
			return
		}
		pages["a.md"].walk(func(e *Element) {
			link, linked := e.Attributes["href"]
			safe := !linked || strings.HasPrefix(link, "#/manual?") || strings.HasPrefix(link, "https://")
			if e.Tag == "script" || e.Attributes["style"] != "" || !safe {
				t.Errorf("unsafe element %+v", e)
			}
		})
	})
}
