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
	".png": "image/png", ".md": "text/plain; charset=utf-8",
}

type staticFile struct {
	contentType, etag string
	data              []byte
}

func newStaticFile(contentType string, data []byte) staticFile {
	return staticFile{contentType, fmt.Sprintf(`"%x"`, sha256.Sum256(data)), data}
}

// staticFiles holds the embedded files by URL path.
type staticFiles map[string]staticFile

func loadFiles() (staticFiles, error) {
	out, err := readFiles(assets, "assets", "/")
	out["/"] = out["/index.html"]
	return out, err
}

// readFiles returns the files below root, with URL paths that start with prefix.
func readFiles(files embed.FS, root, prefix string) (staticFiles, error) {
	out := staticFiles{}
	err := fs.WalkDir(files, root, func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := files.ReadFile(name)
		if err != nil {
			return err
		}
		kind, ok := contentTypes[path.Ext(name)]
		if !ok {
			return fmt.Errorf("web: %s is of no known kind", name)
		}
		out[prefix+strings.TrimPrefix(name, root+"/")] = newStaticFile(kind, data)
		return nil
	})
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
