// Package support collects the logs and state of nodes into a support bundle.
//
// Two rules keep secrets out. Only listed commands and API calls are collected, none of which returns a stored secret;
// no configuration or state file is read. In addition, all text is redacted, since logs quote other programs.
// Every source has a limit on its time and size, and a source that fails leaves its error in the bundle.
package support

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"net/url"
	"path"
	"time"
)

// File is the redacted output of one source.
type File struct {
	Name string `json:"name"`
	Data []byte `json:"data"`
}

// Failure returns the file that explains why a source is missing.
func Failure(source string, err error) File {
	return File{source + ".error", lastLines([]byte(redact(err.Error())+"\n"), smallOutput)}
}

// FileName returns the name for a bundle that is collected now.
func FileName() string {
	return "lunar-support-" + time.Now().UTC().Format("20060102-150405") + ".tar.gz"
}

// Archive writes a bundle as a tar.gz archive with a folder for each node.
type Archive struct {
	zip *gzip.Writer
	tar *tar.Writer
}

// NewArchive returns an empty Archive. The caller must close it.
func NewArchive(w io.Writer) *Archive {
	zip := gzip.NewWriter(w)
	return &Archive{zip, tar.NewWriter(zip)}
}

// Add writes a node's files.
func (a *Archive) Add(node string, files []File) error {
	now := time.Now().Truncate(time.Second)
	for _, f := range files {
		name := "lunar-support/" + url.PathEscape(node) + "/" + url.PathEscape(f.Name)
		if err := a.tar.WriteHeader(&tar.Header{
			Name: name, Size: int64(len(f.Data)), Mode: 0o600, ModTime: now,
		}); err != nil {
			return err
		}
		if _, err := a.tar.Write(f.Data); err != nil {
			return err
		}
	}
	return nil
}

// Close completes the archive.
func (a *Archive) Close() error { return errors.Join(a.tar.Close(), a.zip.Close()) }

// WholeNode is the source of the Failure that stands for a node which did not answer.
const WholeNode = "node"

// MissingNodes reads a bundle to its end, and returns the nodes that did not answer.
func MissingNodes(bundle io.Reader) (nodes []string, _ error) {
	zip, err := gzip.NewReader(bundle)
	if err != nil {
		return nil, err
	}
	for archive := tar.NewReader(zip); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nodes, nil
		}
		if err != nil {
			return nil, err
		}
		if path.Base(header.Name) == WholeNode+".error" {
			nodes = append(nodes, path.Base(path.Dir(header.Name)))
		}
	}
}
