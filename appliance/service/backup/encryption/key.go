// Package encryption has the two forms in which Lunar encrypts the files of a backup.
//
// An image's file lies in a LUKS1 container (luks.go), which qemu-img opens with the password. Any other
// file is small, and lies in an envelope (envelope.go), which also proves that it was not changed.
//
// All files of a folder have the same salt, so the slow derivation of the Key is done once for them.
// Each file holds that salt, so none depends on another.
package encryption

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"testing"
)

// Why a file cannot be decrypted.
var (
	ErrCorrupt  = errors.New("it cannot be decrypted")
	ErrWrongKey = errors.New("it was encrypted with a different password")
	ErrNewer    = errors.New("it was written by a later release")
)

// Rounds of PBKDF2 with SHA-256: OWASP's advice, and a bound for what a file may ask for.
const (
	newIterations = 600_000
	maxIterations = 20_000_000
)

// newKeyIterations differs from newIterations only in unit tests.
var newKeyIterations uint32 = newIterations

// UseWeakKeysInTests makes NewKey fast. Call it before the first test. It panics in a program that is not a test.
func UseWeakKeysInTests() {
	if !testing.Testing() {
		panic("weak keys are only for tests")
	}
	newKeyIterations = 1000
}

const keySize = 32

// Salt makes the keys of one password differ.
type Salt = [32]byte

// NewSalt returns a random Salt.
func NewSalt() (s Salt) {
	_, _ = rand.Read(s[:]) // never fails
	return s
}

// keyParameters are the public part of a Key.
type keyParameters struct {
	Iterations uint32
	Salt       Salt
	Check      [16]byte // tells a wrong password from damage
}

// Key is what a password gives with one salt.
type Key struct {
	parameters keyParameters
	slotKey    []byte // of the LUKS key slot; all else is derived from it
	envelopes  cipher.AEAD
}

// NewKey returns a key with a new salt.
func NewKey(password string) (*Key, error) {
	return deriveKey(password, keyParameters{Iterations: newKeyIterations, Salt: NewSalt()})
}

// CheckValue returns a text that is equal for equal passwords, and tells no more about one than an envelope does.
func CheckValue(password string, salt Salt) (string, error) {
	k, err := deriveKey(password, keyParameters{Iterations: newIterations, Salt: salt})
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(k.parameters.Check[:]), nil
}

// KeyOf returns the key of an envelope, of which it needs HeaderSize bytes.
func KeyOf(password string, envelope []byte) (*Key, error) {
	p, err := parametersOf(envelope)
	if err != nil {
		return nil, err
	}
	k, err := deriveKey(password, p)
	if err == nil && k.parameters != p {
		return nil, ErrWrongKey
	}
	return k, err
}

func deriveKey(password string, p keyParameters) (*Key, error) {
	slotKey, err := pbkdf2.Key(sha256.New, password, p.Salt[:], int(p.Iterations), keySize)
	if err != nil {
		return nil, err
	}
	derived, err := hkdf.Expand(sha256.New, slotKey, "lunar backup envelope", keySize+len(p.Check))
	if err != nil {
		return nil, err
	}
	copy(p.Check[:], derived[keySize:])
	block, err := aes.NewCipher(derived[:keySize])
	if err != nil {
		return nil, err
	}
	envelopes, err := cipher.NewGCMWithRandomNonce(block)
	return &Key{p, slotKey, envelopes}, err
}
