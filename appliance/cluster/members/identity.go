package members

import (
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/internal/durable"
)

// A node in a cluster keeps these files in the folder "cluster" of its state directory. The folder
// is created and removed atomically.
const (
	identityDir  = "cluster"
	identityFile = "cluster.json"
	caFile       = "ca.pem"
	caKeyFile    = "ca.key" // only where the cluster was made or restored
	certFile     = "node.pem"
	keyFile      = "node.key"
	crlFile      = "revoked.crl"
	secretFile   = "secret.key"
)

// localMembership holds the facts about its cluster that a node needs before the database is up.
type localMembership struct {
	ID       string        `json:"id"` // of the cluster, 16 hex digits
	Node     string        `json:"node"`
	Number   uint16        `json:"number"`
	Address  string        `json:"address"`
	Family   AddressFamily `json:"family,omitempty"`
	Role     string        `json:"role"`     // config.RoleNode or RoleWitness
	Voter    bool          `json:"voter"`    // the local etcd files belong to a cluster member
	Peers    []string      `json:"peers"`    // client URLs of the voters, as last seen
	Revoked  []string      `json:"revoked"`  // serial numbers, as last seen
	External bool          `json:"external"` // the database is an external etcd
}

// nodeIdentity holds a node's membership, certificate, key and CA.
type nodeIdentity struct {
	dir string // holds the files
	ca  *x509.Certificate
	key *ecdsa.PrivateKey

	flushMu sync.Mutex  // serialises writes of identityFile
	dirty   atomic.Bool // identityFile is out of date

	mu   sync.Mutex // guards id and cert; never held during a write, which may hang
	id   localMembership
	cert *tls.Certificate
}

// loadIdentity reads the identity from a state directory. It returns nil if the node is in no
// cluster.
func loadIdentity(state string) (*nodeIdentity, error) {
	s := &nodeIdentity{dir: filepath.Join(state, identityDir)}
	data, err := os.ReadFile(filepath.Join(s.dir, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(data, &s.id); err != nil || s.id.ID == "" || s.id.Node == "" {
		return nil, fmt.Errorf("%s: %w: restore it from a backup, or leave with `lunarctl cluster leave --force` and join again",
			filepath.Join(s.dir, identityFile), store.ErrDamaged)
	}
	if err := s.loadKeys(); err != nil {
		return nil, fmt.Errorf("%s: %w", s.dir, err)
	}
	return s, nil
}

func (s *nodeIdentity) loadKeys() (err error) {
	if s.ca, err = readWith(filepath.Join(s.dir, caFile), pki.ParseCert); err != nil {
		return err
	}
	if s.key, err = readWith(filepath.Join(s.dir, keyFile), pki.ParseKey); err != nil {
		return err
	}
	cert, err := readWith(filepath.Join(s.dir, certFile), pki.ParseCert)
	if err != nil {
		return err
	}
	if !s.key.PublicKey.Equal(cert.PublicKey) {
		return fmt.Errorf("%w: %s and %s do not belong together", store.ErrDamaged, certFile, keyFile)
	}
	s.useCert(cert)
	return nil
}

func readWith[T any](path string, parse func([]byte) (T, error)) (T, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		var none T
		return none, err
	}
	v, err := parse(data)
	if err != nil {
		return v, fmt.Errorf("%s: %w", filepath.Base(path), err)
	}
	return v, nil
}

// useCert presents cert on new connections. The chain includes the CA, which a joining node
// compares with the fingerprint in its token.
func (s *nodeIdentity) useCert(cert *x509.Certificate) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cert = &tls.Certificate{Certificate: [][]byte{cert.Raw, s.ca.Raw}, PrivateKey: s.key, Leaf: cert}
}

func (s *nodeIdentity) certificate() *tls.Certificate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cert
}

func (s *nodeIdentity) membership() localMembership {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.id
}

// update changes the membership in memory and on disk. After an error the change remains in memory,
// and a later flush writes it.
func (s *nodeIdentity) update(change func(*localMembership)) error {
	s.change(change)
	return s.flush()
}

// change changes the membership in memory only.
func (s *nodeIdentity) change(change func(*localMembership)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.id)
	s.dirty.Store(true)
}

// flush writes the membership if it has changed.
func (s *nodeIdentity) flush() error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	if !s.dirty.Swap(false) {
		return nil
	}
	err := replaceJSON(s.path(identityFile), s.membership())
	if err != nil {
		s.dirty.Store(true)
	}
	return err
}

func (s *nodeIdentity) path(file string) string { return filepath.Join(s.dir, file) }

// identityFiles is the content of identityDir for a node that enters a cluster.
type identityFiles struct {
	localMembership
	ca     *x509.Certificate
	caKey  []byte // PEM, or nil
	cert   *x509.Certificate
	key    *ecdsa.PrivateKey
	crl    []byte // DER
	secret []byte // the key of sealed secrets
}

// write writes the folder under a temporary name and renames it: a crash leaves it whole or absent.
func (n *identityFiles) write(state string) error {
	temporary, final := filepath.Join(state, identityDir+".new"), filepath.Join(state, identityDir)
	if err := os.RemoveAll(temporary); err != nil {
		return err
	}
	if err := os.MkdirAll(temporary, 0o700); err != nil {
		return err
	}
	id, err := json.MarshalIndent(&n.localMembership, "", "  ")
	if err != nil {
		return err
	}
	key, err := pki.KeyPEM(n.key)
	if err != nil {
		return err
	}
	files := map[string][]byte{
		identityFile: id, caFile: pki.CertPEM(n.ca), caKeyFile: n.caKey, certFile: pki.CertPEM(n.cert),
		keyFile: key, crlFile: n.crl, secretFile: n.secret,
	}
	for name, data := range files {
		if data == nil {
			continue
		}
		if err := writeSynced(filepath.Join(temporary, name), data); err != nil {
			return err
		}
	}
	if err := durable.SyncFolder(temporary); err != nil {
		return err
	}
	if err := os.Rename(temporary, final); err != nil {
		return err
	}
	return durable.SyncFolder(state)
}

// setCert stores and uses a renewed certificate.
func (s *nodeIdentity) setCert(cert *x509.Certificate) error {
	if err := durable.ReplaceFile(s.path(certFile), pki.CertPEM(cert), durable.Private); err != nil {
		return err
	}
	s.useCert(cert)
	return nil
}

// certValidity returns how long the certificate remains valid.
func (s *nodeIdentity) certValidity(now time.Time) time.Duration {
	return s.certificate().Leaf.NotAfter.Sub(now)
}
