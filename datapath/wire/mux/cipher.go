package mux

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
)

const (
	tagSize   = 16
	keySize   = 16
	nonceSize = 12
	// keyLifetime is the number of bytes after which both ends replace a key. RFC 8446, section 5.5, allows about 20
	// times as much for AES-GCM.
	keyLifetime = 16 << 30
)

// The labels that separate the two directions of a connection.
const (
	fromClient = "client"
	fromServer = "server"
)

// recordCipher protects one direction of a connection, as the record layer of TLS 1.3 does: key and IV derive from a
// secret, and the nonce is the IV XOR the record's number. A record that was changed, repeated, dropped or reordered
// therefore fails to decrypt.
type recordCipher struct {
	secret []byte
	aead   cipher.AEAD
	iv     uint64 // the last 8 bytes of the IV
	nonce  [nonceSize]byte
	record uint64
	left   int64 // bytes until the next key
}

func newRecordCipher(secret []byte, direction string) *recordCipher {
	c := &recordCipher{secret: expand(secret, direction, sha256.Size)}
	c.rekey()
	return c
}

func expand(secret []byte, label string, n int) []byte {
	return must(hkdf.Expand(sha256.New, secret, label, n))
}

// must is for calls that fail only for invalid sizes, which are constants here.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (c *recordCipher) rekey() {
	c.aead = must(cipher.NewGCM(must(aes.NewCipher(expand(c.secret, "key", keySize)))))
	c.nonce = [nonceSize]byte(expand(c.secret, "iv", nonceSize))
	c.iv = be.Uint64(c.nonce[4:])
	c.secret = expand(c.secret, "next", sha256.Size)
	c.record = 0
	c.left = keyLifetime
}

// advance moves on to the next record, which has n bytes of plaintext.
func (c *recordCipher) advance(n int) {
	c.left -= int64(n + tagSize)
	if c.left < 0 {
		c.rekey()
	}
	c.record++
	be.PutUint64(c.nonce[4:], c.iv^c.record)
}

// seal appends the record for plaintext to dst.
func (c *recordCipher) seal(dst, plaintext []byte) []byte {
	c.advance(len(plaintext))
	return c.aead.Seal(dst, c.nonce[:], plaintext, nil)
}

// open decrypts the record at the start of src into dst, which has the length of its plaintext.
func (c *recordCipher) open(dst, src []byte) error {
	c.advance(len(dst))
	if _, err := c.aead.Open(dst[:0], c.nonce[:], src[:len(dst)+tagSize], nil); err != nil {
		return violation("%v", err)
	}
	return nil
}
