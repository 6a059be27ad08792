package expiry

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"slices"
	"time"

	"lunar/appliance/internal/textfile"
)

// File is a PEM file that the configuration names.
type File struct {
	Setting string // the configuration key, such as api.cert_file
	Path    string
	KeyPath string // of the chain's private key; empty: the file is a bundle of trusted authorities
}

// expiry returns when the file stops working. A chain whose key does not match is an error, because the listener then
// keeps serving the previous certificate.
func (f *File) expiry() (time.Time, error) {
	text, err := textfile.Read(f.Path)
	if err != nil {
		return time.Time{}, err
	}
	if f.KeyPath == "" {
		return bundleExpiry(text)
	}
	key, err := textfile.Read(f.KeyPath)
	if err == nil {
		_, err = tls.X509KeyPair(text, key)
	}
	if err != nil {
		return time.Time{}, err
	}
	return chainExpiry(text)
}

// chainExpiry returns the earliest end: a chain needs each of its certificates.
func chainExpiry(text []byte) (time.Time, error) {
	ends, err := expiries(text)
	if err != nil {
		return time.Time{}, err
	}
	return slices.MinFunc(ends, time.Time.Compare), nil
}

// bundleExpiry returns the latest end: bundles often keep retired authorities, and the one in use is not known.
func bundleExpiry(text []byte) (time.Time, error) {
	ends, err := expiries(text)
	if err != nil {
		return time.Time{}, err
	}
	return slices.MaxFunc(ends, time.Time.Compare), nil
}

// expiries returns the end of each certificate in a PEM text. Like crypto/x509's pools, it skips other blocks.
func expiries(text []byte) (ends []time.Time, _ error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			ends = append(ends, cert.NotAfter)
		}
	}
	if len(ends) == 0 {
		return nil, errors.New("the file has no certificate in PEM format")
	}
	return ends, nil
}
