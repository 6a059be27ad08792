package members

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"

	"lunar/appliance/cluster/pki"
)

// A token's text is tokenPrefix and base64url of, in order: format (1 byte), hash of the cluster's
// id (8), SHA-256 of the CA's certificate (32), secret (16), length of the address (1), the
// member's IP address as text, first 4 bytes of the SHA-256 of all before.
const (
	tokenPrefix   = "lunar-"
	tokenFormat   = 1
	tokenFixed    = 1 + 8 + 32 + 16 + 1
	tokenSum      = 4
	maxTokenBytes = tokenFixed + 255 + tokenSum
)

// joinToken admits one node to the cluster, once.
type joinToken struct {
	cluster [8]byte         // see clusterHash
	ca      pki.Fingerprint // authenticates the cluster
	secret  [16]byte        // authenticates the joining node
	address string          // of the member that made it
}

func clusterHash(id string) (hash [8]byte) {
	sum := sha256.Sum256([]byte("lunar cluster " + id))
	return [8]byte(sum[:8])
}

func newToken(clusterID string, ca pki.Fingerprint, address string) joinToken {
	t := joinToken{cluster: clusterHash(clusterID), ca: ca, address: address}
	_, _ = rand.Read(t.secret[:]) // never fails
	return t
}

// id returns the token's key in the database, which does not reveal the secret.
func (t *joinToken) id() string { return tokenID(t.secret[:]) }

func tokenID(secret []byte) string {
	sum := sha256.Sum256(append([]byte("lunar token "), secret...))
	return hex.EncodeToString(sum[:])
}

// String returns the token's text, which is secret until the token is used.
func (t *joinToken) String() string {
	b := make([]byte, 0, maxTokenBytes)
	b = append(b, tokenFormat)
	b = append(b, t.cluster[:]...)
	b = append(b, t.ca[:]...)
	b = append(b, t.secret[:]...)
	b = append(b, byte(len(t.address)))
	b = append(b, t.address...)
	sum := sha256.Sum256(b)
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(append(b, sum[:tokenSum]...))
}

// parseToken parses the output of String, ignoring surrounding white space. Its errors wrap
// ErrToken.
func parseToken(text string) (joinToken, error) {
	text, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	if !ok || len(text) > base64.RawURLEncoding.EncodedLen(maxTokenBytes) {
		return joinToken{}, fmt.Errorf("%w: it does not begin with %q, or is too long", ErrToken, tokenPrefix)
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < tokenFixed+tokenSum {
		return joinToken{}, fmt.Errorf("%w: it was not copied completely", ErrToken)
	}
	body, sum := b[:len(b)-tokenSum], sha256.Sum256(b[:len(b)-tokenSum])
	if !bytes.Equal(sum[:tokenSum], b[len(body):]) {
		return joinToken{}, fmt.Errorf("%w: it was not copied completely", ErrToken)
	}
	if body[0] != tokenFormat {
		return joinToken{}, fmt.Errorf("%w: its format %d is from another release of Lunar", ErrToken, body[0])
	}
	t := joinToken{cluster: [8]byte(body[1:]), ca: pki.Fingerprint(body[9:]), secret: [16]byte(body[41:]), address: string(body[tokenFixed:])}
	ip, err := netip.ParseAddr(t.address)
	if err != nil || int(body[57]) != len(t.address) || ip.Zone() != "" {
		return joinToken{}, fmt.Errorf("%w: it contains no address", ErrToken)
	}
	return t, nil
}
