package web

import (
	"crypto/sha256"
	"embed"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"strings"
)

//go:embed assets
var assets embed.FS

// contentTypes maps the permitted file extensions to their media types.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8",
	".svg": "image/svg+xml", ".json": "application/manifest+json",
}

type staticFile struct {
	contentType, etag string
	data              []byte
}

// staticFiles holds the embedded files by URL path.
type staticFiles map[string]staticFile

func loadFiles() (staticFiles, error) {
	out := staticFiles{}
	err := fs.WalkDir(assets, "assets", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := assets.ReadFile(name)
		if err != nil {
			return err
		}
		kind, ok := contentTypes[path.Ext(name)]
		if !ok {
			return fmt.Errorf("web: %s is of no known kind", name)
		}
		out[strings.TrimPrefix(name, "assets")] = staticFile{kind, fmt.Sprintf(`"%x"`, sha256.Sum256(data)), data}
		return nil
	})
	out["/"] = out["/index.html"]
	return out, err
}

// ServeHTTP implements http.Handler. Browsers revalidate each file by its ETag.
func (f staticFiles) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	file, ok := f[r.URL.Path]
	switch {
	case isMutating(r.Method):
		http.Error(w, "405 files are only read", http.StatusMethodNotAllowed)
		return
	case !ok:
		http.Error(w, "404 there is no such page", http.StatusNotFound)
		return
	}
	h := w.Header()
	h.Set("Content-Type", file.contentType)
	h.Set("Cache-Control", "no-cache")
	h.Set("ETag", file.etag)
	if r.Header.Get("If-None-Match") == file.etag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	h.Set("Content-Length", fmt.Sprint(len(file.data)))
	if r.Method != http.MethodHead {
		_, _ = w.Write(file.data)
	}
}
