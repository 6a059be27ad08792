package destination

import (
	"bytes"
	"context"
	"fmt"
	"io"
)

// PutBytes writes and verifies a small file.
func PutBytes(ctx context.Context, s Store, name string, data []byte) (version string, err error) {
	return s.Put(ctx, name, BytesContent(data), func(r io.Reader) error {
		stored, err := io.ReadAll(io.LimitReader(r, int64(len(data))+1))
		if err == nil && !bytes.Equal(stored, data) {
			return fmt.Errorf("%s failed read-back verification", name)
		}
		return err
	})
}

// BytesContent returns a Content of one chunk.
func BytesContent(data []byte) Content { return &byteContent{data: data} }

type byteContent struct {
	data []byte
	sent bool
}

// Size implements Content.
func (b *byteContent) Size() int64 { return int64(len(b.data)) }

// Checkpoint implements Content.
func (b *byteContent) Checkpoint() []byte { return nil }

// Resume implements Content.
func (b *byteContent) Resume([]byte) int64 { b.sent = false; return 0 }

// Next implements Content.
func (b *byteContent) Next() ([]byte, error) {
	if b.sent {
		return nil, io.EOF
	}
	b.sent = true
	return b.data, nil
}
