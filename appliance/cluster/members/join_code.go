package members

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/netip"
	"strings"
	"unicode"
)

// maxCodeAddresses bounds the addresses in a join code.
const maxCodeAddresses = 16

// JoinCode returns TOKEN@ADDRESS,ADDRESS: a token with addresses of its issuer, so that a node needs nothing else to
// join. The address inside the token is usually one that only members can reach.
func JoinCode(token string, addresses []string) string {
	if len(addresses) == 0 {
		return token
	}
	return token + "@" + strings.Join(addresses[:min(len(addresses), maxCodeAddresses)], ",")
}

// parseJoinCode parses a join code or a plain token. It ignores the line breaks and invisible characters that mail and
// terminals insert. Its errors wrap ErrToken.
func parseJoinCode(text string) (t joinToken, addresses []string, err error) {
	invisible := func(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }
	token, list, hasList := strings.Cut(strings.Join(strings.FieldsFunc(text, invisible), ""), "@")
	if t, err = parseToken(token); err != nil || !hasList {
		return t, nil, err
	}
	for address := range strings.SplitSeq(list, ",") {
		if ip, err := netip.ParseAddr(address); err != nil || ip.Zone() != "" || len(addresses) == maxCodeAddresses {
			return t, nil, fmt.Errorf("%w: its list of addresses is incomplete or damaged", ErrToken)
		}
		addresses = append(addresses, address)
	}
	return t, addresses, nil
}

// findMember returns the first address at which a member of the token's cluster completes a TLS handshake. It sends no
// secret, so the token is used at most once however many addresses answer.
func findMember(ctx context.Context, t *joinToken, addresses []string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	type probe struct {
		address string
		err     error
	}
	probes := make(chan probe, len(addresses))
	for _, address := range addresses {
		go func() {
			dialer := tls.Dialer{Config: pinnedTLS(t, new(*x509.Certificate))}
			conn, err := dialer.DialContext(ctx, "tcp", hostPort(address, NodePort))
			if err == nil {
				_ = conn.Close()
			}
			probes <- probe{address, err}
		}()
	}
	var failures []string
	for range addresses {
		p := <-probes
		if p.err == nil {
			return p.address, nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", p.address, p.err))
	}
	return "", fmt.Errorf("no address in the join code reaches the cluster (%s); check this node's network and clock",
		strings.Join(failures, "; "))
}
