package destination

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"lunar/appliance/service/backup/encryption"
)

// maxEnvelope bounds the files that are encrypted in memory, which are all but images.
const maxEnvelope = 257 << 20

// encrypt returns the stored form of a file.
func encrypt(key *encryption.Key, name string, c Content) (Content, error) {
	if isImage(name) {
		container, err := encryption.NewContainer()
		return &luksContent{plain: c, name: path.Base(name), key: key, container: container}, err
	}
	if c.Size() > maxEnvelope-encryption.EnvelopeOverhead {
		return nil, fmt.Errorf("%s is too large to be encrypted", name)
	}
	var plain []byte
	for int64(len(plain)) < c.Size() {
		chunk, err := c.Next()
		if err != nil {
			return nil, err
		}
		plain = append(plain, chunk...)
	}
	return BytesContent(key.Seal(path.Base(name), plain)), nil
}

// luksContent is an image's file in a container. The chunks of plain must have whole sectors.
type luksContent struct {
	plain     Content
	name      string
	key       *encryption.Key
	container *encryption.Container
	at        int64  // of the next chunk, counting the header
	buf, last []byte // the chunks take turns
}

// Size implements Content.
func (c *luksContent) Size() int64 { return encryption.LUKSHeaderSize + c.plain.Size() }

// Next implements Content.
func (c *luksContent) Next() ([]byte, error) {
	if c.at == 0 {
		c.at = encryption.LUKSHeaderSize
		return c.key.Header(c.container)
	}
	chunk, err := c.plain.Next()
	if err != nil {
		return nil, err
	}
	if len(chunk)%encryption.SectorSize != 0 {
		return nil, fmt.Errorf("%s has a chunk of %d bytes, which cannot be encrypted", c.name, len(chunk))
	}
	c.buf, c.last = slices.Grow(c.last[:0], len(chunk))[:len(chunk)], c.buf
	c.container.Encrypt(c.buf, chunk, c.at-encryption.LUKSHeaderSize)
	c.at += int64(len(chunk))
	return c.buf, nil
}

// Checkpoint implements Content. It is encrypted too: it has the master key, and a checksum's state has data.
func (c *luksContent) Checkpoint() []byte {
	masterKey := c.container.MasterKey()
	sealed := c.key.Seal(c.name+checkpointSuffix, append(masterKey[:], c.plain.Checkpoint()...))
	return base64.StdEncoding.AppendEncode(nil, sealed)
}

// Resume implements Content. It takes an earlier master key only if the same content goes on.
func (c *luksContent) Resume(checkpoint []byte) int64 {
	sealed, _ := base64.StdEncoding.AppendDecode(nil, bytes.TrimSpace(checkpoint)) // Unseal refuses a part
	state, err := c.key.Unseal(c.name+checkpointSuffix, sealed)
	keySize := len(c.container.MasterKey())
	if err != nil || len(state) < keySize {
		return c.at
	}
	at := c.plain.Resume(state[keySize:])
	container, err := encryption.ContainerWith(state[:keySize])
	if c.at = encryption.LUKSHeaderSize + at; at == 0 {
		c.at = 0
		container, err = encryption.NewContainer()
	}
	if err == nil { // the size of the key is right
		c.container = container
	}
	return c.at
}

// decrypt returns the content of a stored file, which should have size bytes. It reads nothing yet.
func (s *encryptingStore) decrypt(key *encryption.Key, name string, stored io.Reader, size int64) io.Reader {
	var plain io.Reader
	var failure error
	return readFunc(func(p []byte) (int, error) {
		switch {
		case plain != nil || failure != nil:
		case isImage(name):
			plain, failure = openContainer(key, stored)
		default:
			plain, failure = openEnvelope(key, name, stored, size)
		}
		if failure != nil {
			return 0, s.explain(name, failure)
		}
		n, err := plain.Read(p)
		return n, s.explain(name, err)
	})
}

func openEnvelope(key *encryption.Key, name string, stored io.Reader, size int64) (io.Reader, error) {
	envelope, err := readUpTo(stored, name, maxEnvelope, size)
	if err != nil {
		return nil, err
	}
	plain, err := key.Unseal(path.Base(name), envelope)
	return bytes.NewReader(plain), err
}

// readUpTo returns up to limit bytes of a file of that size. A read that ends early must not count as damage.
func readUpTo(r io.Reader, name string, limit, size int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit))
	if err == nil && int64(len(data)) < min(limit, size) {
		return nil, fmt.Errorf("%s has %d bytes, of which %d could be read", name, size, len(data))
	}
	return data, err
}

func openContainer(key *encryption.Key, stored io.Reader) (io.Reader, error) {
	r := &luksReader{stored: stored, buf: make([]byte, encryption.LUKSHeaderSize)}
	header, err := r.readSectors()
	if err == nil || errors.Is(err, io.EOF) {
		r.container, err = key.Unlock(header)
	}
	return r, err
}

// luksReader decrypts what follows a container's header.
type luksReader struct {
	stored    io.Reader
	container *encryption.Container
	at        int64
	buf, left []byte
	err       error // that follows left
}

// readSectors fills the buffer as far as it can. It returns io.EOF only for a file of whole sectors.
func (r *luksReader) readSectors() ([]byte, error) {
	n, err := io.ReadFull(r.stored, r.buf)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		if err = io.EOF; n%encryption.SectorSize != 0 {
			err = encryption.ErrCorrupt
		}
	}
	return r.buf[:n-n%encryption.SectorSize], err
}

// Read implements io.Reader.
func (r *luksReader) Read(p []byte) (int, error) {
	if len(r.left) == 0 && r.err == nil {
		r.left, r.err = r.readSectors()
		r.container.Decrypt(r.left, r.left, r.at)
		r.at += int64(len(r.left))
	}
	if len(r.left) == 0 {
		return 0, r.err
	}
	n := copy(p, r.left)
	r.left = r.left[n:]
	return n, nil
}
