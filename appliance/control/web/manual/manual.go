// Package manual converts the manual's Markdown into element trees. The console builds its pages from these trees,
// because its content security policy forbids parsing markup.
package manual

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"strings"

	"github.com/yuin/goldmark/v2/extension"
	"github.com/yuin/goldmark/v2/parser"
	"github.com/yuin/goldmark/v2/renderer/html"
)

// URLPrefix is the path below which the console serves the manual's pictures.
const URLPrefix = "/manual/"

// Element is an HTML element.
type Element struct {
	Tag        string            `json:"tag"`
	Attributes map[string]string `json:"attributes,omitempty"`
	Children   []any             `json:"children,omitempty"` // each is a string or an *Element
}

// UnmarshalXML implements xml.Unmarshaler.
func (e *Element) UnmarshalXML(d *xml.Decoder, start xml.StartElement) error {
	e.Tag = start.Name.Local
	e.Attributes = map[string]string{}
	for _, a := range start.Attr {
		e.Attributes[a.Name.Local] = a.Value
	}
	for {
		token, err := d.Token()
		if err != nil {
			return err
		}
		switch token := token.(type) {
		case xml.StartElement:
			child := &Element{}
			if err := d.DecodeElement(child, &token); err != nil {
				return err
			}
			e.Children = append(e.Children, child)
		case xml.CharData:
			e.Children = append(e.Children, string(token))
		case xml.EndElement:
			return nil
		}
	}
}

// Pages returns an article for each Markdown file, by path. It omits raw HTML.
func Pages(files fs.FS) (map[string]*Element, error) {
	markdown := parser.New(parser.WithExtensions(extension.NewTableParser()), parser.WithAutoHeadingID())
	tables := extension.NewTableHTMLRenderer(extension.WithTableCellAlignMethod(extension.TableCellAlignNone))
	renderer := html.New(html.WithExtensions(tables), html.WithXHTML())
	pages := map[string]*Element{}
	err := fs.WalkDir(files, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".md" {
			return err
		}
		source, err := fs.ReadFile(files, name)
		if err != nil {
			return err
		}
		article := bytes.NewBufferString("<article>")
		if err := renderer.Render(article, source, markdown.Parse(source)); err != nil {
			return fmt.Errorf("manual: %s: %w", name, err)
		}
		article.WriteString("</article>")
		pages[name] = &Element{}
		if err := xml.Unmarshal(article.Bytes(), pages[name]); err != nil {
			return fmt.Errorf("manual: %s: %w", name, err)
		}
		pages[name].walk(func(e *Element) { e.relink(files, name) })
		return nil
	})
	return pages, err
}

func (e *Element) walk(visit func(*Element)) {
	visit(e)
	for _, child := range e.Children {
		if child, ok := child.(*Element); ok {
			child.walk(visit)
		}
	}
}

// relink points a link or picture of a page into the console. A link to a file outside the manual becomes text.
func (e *Element) relink(files fs.FS, page string) {
	if e.Tag == "img" {
		e.Attributes["src"] = URLPrefix + path.Join(path.Dir(page), e.Attributes["src"])
	}
	if e.Tag != "a" || strings.HasPrefix(e.Attributes["href"], "https://") {
		return
	}
	file, section, _ := strings.Cut(e.Attributes["href"], "#")
	file = path.Join(path.Dir(page), cmp.Or(file, path.Base(page)))
	if _, err := fs.Stat(files, file); err != nil {
		e.Tag = "span"
		clear(e.Attributes)
		return
	}
	e.Attributes["href"] = "#/manual?" + url.Values{"page": {file}, "section": {section}}.Encode()
}
