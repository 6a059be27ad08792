package backup

import (
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/datapath/layout"
)

const mappedTestSize = 4 << 20

func checkMapped(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newMappedReader writes a point and opens it. The reader appends its faults to the returned list.
func newMappedReader(t *testing.T, options destination.Options) (*mappedReader, *[]string) {
	t.Helper()
	ctx, faults := t.Context(), new([]string)
	options.Timeout = time.Minute
	r := &mappedReader{log: slog.New(slog.DiscardHandler), options: options, damaged: map[string]bool{},
		onFault: func(text string) { *faults = append(*faults, text) }}
	s, err := destination.Open(ctx, options)
	checkMapped(t, err)
	r.store = s
	t.Cleanup(r.close)
	w, err := archive.OpenWriter(ctx, s, "0123456789abcdef", "V", false)
	checkMapped(t, err)
	p := &archive.Point{Taken: time.Now()}
	checkMapped(t, w.Begin(ctx, p))
	checkMapped(t, w.Add(ctx, p, archive.Source{
		Image: archive.Image{Path: "disk", Size: mappedTestSize}, Data: layout.Span(0, mappedTestSize),
		Read: func(p []byte, _ int64) error { copy(p, strings.Repeat("x", len(p))); return nil }}))
	checkMapped(t, w.Commit(ctx, p, p.Taken))
	checkMapped(t, archive.WithCopy(ctx, s, "V", archive.ByName("disk", ""), func(c *archive.Copy) (err error) {
		r.source = c
		r.chain, err = c.OpenRandom(ctx, s, nil)
		return err
	}))
	return r, faults
}

func TestMappedReaderReportsALostDestination(t *testing.T) {
	dir := t.TempDir()
	r, faults := newMappedReader(t, destination.Options{Location: dir})
	r.close()
	checkMapped(t, os.RemoveAll(dir))
	if err := r.read(t.Context(), make([]byte, 512), 0); err == nil || len(*faults) != 1 {
		t.Errorf("%v: %q", err, *faults)
	}
}

// A crypt remote of rclone notices damage by itself, and fails the read as a disk does for a bad sector.
func TestMappedReaderMarksAnUnreadableBlock(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs rclone: make suite NAME=backup")
	}
	dir, home := t.TempDir(), t.TempDir()
	password, err := exec.CommandContext(t.Context(), "rclone", "obscure", "a test password").Output()
	checkMapped(t, err)
	checkMapped(t, os.WriteFile(home+"/env", []byte("RCLONE_CONFIG_C_TYPE=crypt\nRCLONE_CONFIG_C_REMOTE="+dir+
		"\nRCLONE_CONFIG_C_FILENAME_ENCRYPTION=off\nRCLONE_CONFIG_C_PASSWORD="+string(password)), 0o600))
	r, faults := newMappedReader(t, destination.Options{Location: "rclone:c:", EnvFile: home + "/env", Home: home})
	file := filepath.Join(dir, r.source.Folder(), r.source.File)
	data, err := os.ReadFile(file + ".bin")
	checkMapped(t, err)
	data[len(data)-mappedTestSize/2]++
	checkMapped(t, os.WriteFile(file+".bin", data, 0o600))

	err = r.read(t.Context(), make([]byte, 1<<20), mappedTestSize/2-512<<10)
	if err == nil || len(*faults) != 1 || !strings.Contains((*faults)[0], "damaged part") {
		t.Errorf("%v: %q", err, *faults)
	}
	_, err = os.Stat(file + ".damaged.bin")
	checkMapped(t, err)
	checkMapped(t, r.read(t.Context(), make([]byte, 512), 0))
}
