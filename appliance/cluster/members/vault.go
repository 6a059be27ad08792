package members

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"lunar/appliance/cluster/store"
	"lunar/internal/durable"
)

// Secret is a CHAP secret in clear text. It is redacted in logs and by fmt, and cannot be
// marshalled.
type Secret string

// String hides the secret.
func (Secret) String() string { return "[secret]" }

// GoString hides the secret.
func (Secret) GoString() string { return "[secret]" }

// LogValue hides the secret.
func (Secret) LogValue() slog.Value { return slog.StringValue("[secret]") }

// MarshalText always fails, so that a secret leaves the process only in sealed form.
func (Secret) MarshalText() ([]byte, error) {
	return nil, errors.New("a secret does not marshal; seal it")
}

// vaultKeyBytes is AES-256's key length.
const vaultKeyBytes = 32

// secretVault seals secrets with AES-256-GCM. The nodes of a cluster share the key. It is stored
// outside the database, so the database alone reveals no secret.
type secretVault struct {
	aead cipher.AEAD
	key  []byte
}

// openVault reads the cluster's key, or the node's own, which is made if it is missing.
func openVault(dir string, s *nodeIdentity) (*secretVault, error) {
	path := filepath.Join(dir, secretFile)
	if s != nil {
		path = s.path(secretFile)
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%w; restore it from a backup or another node of the cluster", err)
		}
	}
	key, err := loadKey(path)
	if err != nil {
		return nil, err
	}
	return newVault(key)
}

func newVault(key []byte) (*secretVault, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, err
	}
	return &secretVault{aead, key}, nil
}

func loadKey(path string) ([]byte, error) {
	key, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return makeKey(path)
	}
	if err != nil {
		return nil, err
	}
	if len(key) != vaultKeyBytes {
		return nil, fmt.Errorf("%s: %w: %d bytes, not %d; restore it from a backup, or remove it and set every CHAP secret again",
			path, store.ErrDamaged, len(key), vaultKeyBytes)
	}
	return key, nil
}

// makeKey generates a key and stores it atomically.
func makeKey(path string) ([]byte, error) {
	key := make([]byte, vaultKeyBytes)
	if _, err := rand.Read(key); err != nil {
		return nil, err
	}
	if err := durable.ReplaceFile(path, key, durable.Private); err != nil {
		return nil, err
	}
	return key, nil
}

func (v *secretVault) seal(plain []byte, use string) []byte {
	return v.aead.Seal(nil, nil, plain, []byte(use))
}

func (v *secretVault) open(sealed []byte, use string) ([]byte, error) {
	return v.aead.Open(nil, nil, sealed, []byte(use))
}

// Seal encrypts a secret and binds it to use, such as a target and user name. Unseal needs the same
// use.
func (k *Keyring) Seal(s Secret, use string) []byte {
	return k.vault.Load().seal([]byte(s), use)
}

// Unseal decrypts the output of Seal. It returns ErrSecretKey if the key or use differs or the data
// is damaged.
func (k *Keyring) Unseal(sealed []byte, use string) (Secret, error) {
	plain, err := k.vault.Load().open(sealed, use)
	if err != nil {
		return "", fmt.Errorf("cluster: unseal: %w; set the secret again with `lunarctl target chap IQN --user USER`", ErrSecretKey)
	}
	return Secret(plain), nil
}
