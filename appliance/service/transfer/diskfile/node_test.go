package diskfile

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/wire/nbd"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	p, err := os.ReadFile(path)
	must(t, err)
	return p
}

func memoryContent(p []byte) *fileContent {
	return wholeFile("x", "x", File{bytes.NewReader(p), int64(len(p))})
}

// fileSet holds the files of a folder by their names. It implements Folder.
type fileSet map[string][]byte

func (s fileSet) Open(name string) (File, error) {
	p, ok := s[name]
	if !ok {
		return File{}, fs.ErrNotExist
	}
	return File{bytes.NewReader(p), int64(len(p))}, nil
}

func (s fileSet) Names() ([]string, error) { return s.names(), nil }

func (s fileSet) Store(_ context.Context, _ string, r io.Reader) (File, error) {
	p, err := io.ReadAll(r)
	return File{bytes.NewReader(p), int64(len(p))}, err
}

// save writes the files to a new folder.
func (s fileSet) save(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for name, p := range s {
		must(t, os.WriteFile(filepath.Join(dir, name), p, 0o600))
	}
	return dir
}

// memoryImage is a writable NBD export.
type memoryImage struct {
	*servedContent
	mu   sync.Mutex // guards data
	data []byte

	beforeWrite func(n int) // may be nil
}

func (m *memoryImage) Info() nbd.Info { return nbd.Info{Block: sector} }

func (m *memoryImage) Read(_ context.Context, p []byte, off int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	copy(p, m.data[off:])
	return nil
}

func (m *memoryImage) Write(_ context.Context, p []byte, off int64, _ bool) error {
	if m.beforeWrite != nil {
		m.beforeWrite(len(p))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	copy(m.data[off:], p)
	return nil
}

// memoryNode makes images as a node does.
type memoryNode struct {
	t      *testing.T
	images map[string][]byte

	beforeWrite func(n int) // of its images
}

func newNode(t *testing.T) *memoryNode {
	t.Helper()
	find(t)
	return &memoryNode{t: t, images: map[string][]byte{}}
}

func (n *memoryNode) transfer(
	ctx context.Context, r api.Transfer, use func(context.Context, api.TransferPoint) error,
) (api.Image, error) {
	if n.images[r.Image] != nil && !r.Force {
		return api.Image{}, api.Errorf(api.Exists, "image %s already exists", r.Image)
	}
	image := &memoryImage{servedContent: &servedContent{content: &fileContent{size: r.Size}}}
	image.data = make([]byte, image.Size())
	image.beforeWrite = n.beforeWrite
	server, err := nbd.NewServer(nbd.Options{Log: slog.New(slog.DiscardHandler),
		Limits: nbd.Limits{Handshake: servePatience},
		Open:   func(context.Context, string, nbd.Peer) (nbd.Export, error) { return image, nil }})
	must(n.t, err)
	dir, err := os.MkdirTemp("", "nbd")
	must(n.t, err)
	defer os.RemoveAll(dir)
	p := api.TransferPoint{Socket: filepath.Join(dir, "s"), Name: r.Image, Size: image.Size()}
	l, err := net.Listen("unix", p.Socket)
	must(n.t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) })
	err = use(ctx, p)
	_ = server.Stop(ctx)
	serving.Wait()
	if err != nil {
		return api.Image{}, err
	}
	n.images[r.Image] = image.data
	volume, path, _ := api.SplitImage(r.Image)
	return api.Image{Volume: volume, Path: path, Size: p.Size}, nil
}

const imageName = "V/a.img"

// run imports as imageName.
func (n *memoryNode) run(r ImportRequest) (ImportResult, error) {
	r.Target.Image, r.Transfer = imageName, n.transfer
	return Import(n.t.Context(), r)
}

// expectDisk fails unless the request gives that disk, and returns the warnings.
func expectDisk(t *testing.T, r ImportRequest, want []byte) string {
	t.Helper()
	n := newNode(t)
	result, err := n.run(r)
	if got := n.images[imageName]; err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s: %v; %d bytes of %d, or others", r.Path, err, len(got), len(want))
	}
	return strings.Join(result.Warnings, "\n")
}

// expectRefusal fails unless the request makes no image, and its error has that code and text.
func expectRefusal(t *testing.T, r ImportRequest, code api.Code, text string) {
	t.Helper()
	n := newNode(t)
	if _, err := n.run(r); api.CodeOf(err) != code || !strings.Contains(fmt.Sprint(err), text) || len(n.images) > 0 {
		t.Errorf("%s: %v (%s) and %d images; want %s and %q", r.Path, err, api.CodeOf(err), len(n.images), code, text)
	}
}

// saved returns the request for one of the files, from a folder on this machine.
func saved(t *testing.T, name string, files fileSet) ImportRequest {
	t.Helper()
	return ImportRequest{Path: filepath.Join(files.save(t), name)}
}
