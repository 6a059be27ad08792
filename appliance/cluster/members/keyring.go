package members

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"sync/atomic"

	"lunar/appliance/cluster/pki"
)

// Keyring holds this node's identity in its cluster, the revocation list and the key that seals
// secrets. It never calls the database, and is safe for concurrent use.
type Keyring struct {
	identity atomic.Pointer[nodeIdentity] // nil outside a cluster
	vault    atomic.Pointer[secretVault]
	revoked  revokedSet

	markSuffix atomic.Pointer[string] // see MarkID; nil: none
}

// ReadKeyring reads the identity and the secret key from a state directory, for a node whose
// database does not open. The result knows no revocations.
func ReadKeyring(dir string) (*Keyring, error) {
	identity, err := loadIdentity(dir)
	if err != nil {
		return nil, err
	}
	vault, err := openVault(dir, identity)
	if err != nil {
		return nil, err
	}
	k := &Keyring{}
	k.identity.Store(identity)
	k.vault.Store(vault)
	return k, nil
}

// Credentials let another process of this node authenticate as the node. Certificates and key are
// PEM; Revoked lists serial numbers in hexadecimal. The receiver must keep Key in memory only.
type Credentials struct {
	Certificate, Key, CA []byte
	Revoked              []string
}

// Credentials returns the current credentials, which change with renewals and revocations. It
// returns ErrAlone outside a cluster.
func (k *Keyring) Credentials() (Credentials, error) {
	s := k.identity.Load()
	if s == nil {
		return Credentials{}, ErrAlone
	}
	key, err := pki.KeyPEM(s.key)
	if err != nil {
		return Credentials{}, err
	}
	return Credentials{Certificate: pki.CertPEM(s.certificate().Leaf), Key: key, CA: pki.CertPEM(s.ca), Revoked: k.revoked.list()}, nil
}

// otherVoters returns the client URLs of the voters on other nodes, as last seen.
func (k *Keyring) otherVoters() []string {
	s := k.identity.Load()
	if s == nil {
		return nil
	}
	id := s.membership()
	own := endpoint(id.Address, clientPort)
	return slices.DeleteFunc(slices.Clone(id.Peers), func(u string) bool { return u == own.String() })
}

// authority unseals the CA in the cluster record. Every member has the key for that.
func (k *Keyring) authority(c *clusterRecord) (*pki.Authority, error) {
	key, err := k.vault.Load().open(c.CAKey, caUse)
	if err != nil {
		return nil, fmt.Errorf("the CA's key: %w", ErrSecretKey)
	}
	return pki.ParseAuthority(c.CA, key)
}

// Family returns the cluster's address family, or FamilyManual outside a cluster.
func (k *Keyring) Family() AddressFamily {
	if s := k.identity.Load(); s != nil {
		return s.membership().Family
	}
	return FamilyManual
}

// InCluster returns the cluster's ID, or "" outside a cluster.
func (k *Keyring) InCluster() string {
	if s := k.identity.Load(); s != nil {
		return s.membership().ID
	}
	return ""
}

// OwnerID returns the ID of this database as an owner of disks. It derives from the key that seals secrets, and
// so shares the fate of the database: Init, Save and Restore keep it, Join and Leave replace it.
func (k *Keyring) OwnerID() string {
	mac := hmac.New(sha256.New, k.vault.Load().key)
	_, _ = mac.Write([]byte("disk owner")) // never fails
	return fmt.Sprintf("%x", mac.Sum(nil)[:8])
}

// Number returns this node's number, which starts at 1, or 0 outside a cluster.
func (k *Keyring) Number() uint16 {
	if s := k.identity.Load(); s != nil {
		return s.membership().Number
	}
	return 0
}

// NodeCertificate returns this node's certificate, or nil outside a cluster.
func (k *Keyring) NodeCertificate() *x509.Certificate {
	if s := k.identity.Load(); s != nil {
		return s.certificate().Leaf
	}
	return nil
}

// CA returns the cluster's CA certificate, or nil outside a cluster.
func (k *Keyring) CA() *x509.Certificate {
	if s := k.identity.Load(); s != nil {
		return s.ca
	}
	return nil
}
