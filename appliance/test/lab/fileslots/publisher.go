package fileslots

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab/labtest"
)

// Publisher signs update bundles. The zero value makes unsigned bundles.
type Publisher struct {
	PublicKey []byte // PEM
	key       ed25519.PrivateKey
}

// NewPublisher returns a Publisher with a new key.
func NewPublisher(t *testing.T) Publisher {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	labtest.Check(t, err)
	der, err := x509.MarshalPKIXPublicKey(public)
	labtest.Check(t, err)
	return Publisher{pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), key}
}

// Bundle returns the path of a new bundle with a random image.
func (p Publisher) Bundle(t *testing.T, version string) string {
	t.Helper()
	image := filepath.Join(t.TempDir(), "image")
	labtest.Check(t, os.WriteFile(image, labtest.RandomBytes(slotSize/2), 0o600))
	p.Pack(t, image, version, image+".lunar")
	return image + ".lunar"
}

// Pack writes the bundle of an image.
func (p Publisher) Pack(t *testing.T, image, version, bundle string) {
	t.Helper()
	in, err := os.Open(image)
	labtest.Check(t, err)
	defer func() { _ = in.Close() }()
	out, err := os.Create(bundle)
	labtest.Check(t, err)
	_, err = slot.Pack(out, in, version, p.key)
	labtest.Check(t, err)
	labtest.Check(t, out.Close())
}
