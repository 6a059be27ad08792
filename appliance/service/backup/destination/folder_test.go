package destination

import (
	"bytes"
	"context"
	"testing"
	"time"

	"lunar/appliance/service/backup/encryption"
)

// The store's next user must not meet a write of a Put that was canceled.
func TestCanceledWaitSeesTheCallEnd(t *testing.T) {
	s := &folderStore{path: t.TempDir(), timeout: time.Hour}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.start(ctx, func() error { return nil })(); err != nil && s.failed == nil {
		t.Error("it has not waited")
	}
}

// numberedSectors is a Content of sectors that all differ.
type numberedSectors struct {
	Content
	sent byte
}

func (c *numberedSectors) Next() ([]byte, error) {
	c.sent++
	return bytes.Repeat([]byte{c.sent}, encryption.SectorSize), nil
}

func TestEncryptedChunkOutlastsTheNextCall(t *testing.T) {
	container, err := encryption.NewContainer()
	if err != nil {
		t.Fatal(err)
	}
	c := &luksContent{plain: &numberedSectors{}, container: container, at: encryption.LUKSHeaderSize}
	first, _ := c.Next()
	want := bytes.Clone(first)
	if _, err := c.Next(); err != nil || !bytes.Equal(first, want) {
		t.Errorf("it was overwritten: %v", err)
	}
}
