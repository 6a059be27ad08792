package slot

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"

	"lunar/appliance/internal/textfile"
)

// publicKey reads a key as `openssl pkey -pubout` writes it. It returns nil if file is "" or
// missing.
func publicKey(file string) (ed25519.PublicKey, error) {
	if file == "" {
		return nil, nil
	}
	der, err := readPEM(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	parsed, err := x509.ParsePKIXPublicKey(der)
	if key, ok := parsed.(ed25519.PublicKey); ok && err == nil {
		return key, nil
	}
	return nil, fmt.Errorf("%s is not an ed25519 public key: create one with openssl pkey -pubout (%w)", file, err)
}

// SecretKey reads a secret key as `openssl genpkey -algorithm ed25519` writes it.
func SecretKey(file string) (ed25519.PrivateKey, error) {
	der, err := readPEM(file)
	if err != nil {
		return nil, err
	}
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	if key, ok := parsed.(ed25519.PrivateKey); ok && err == nil {
		return key, nil
	}
	return nil, fmt.Errorf("%s is not an ed25519 private key: create one with openssl genpkey -algorithm ed25519 (%w)",
		file, err)
}

func readPEM(file string) ([]byte, error) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s has no PEM block", file)
	}
	return block.Bytes, nil
}
