// Package dnsname checks the syntax of host and domain names.
package dnsname

import "regexp"

const maxLength = 253 // RFC 1035

var pattern = regexp.MustCompile(`^([A-Za-z0-9][A-Za-z0-9-]{0,62}\.)*[A-Za-z][A-Za-z0-9-]{0,62}\.?$`)

// Valid reports whether name is a DNS name, with or without the final dot. The last label must begin with a letter,
// so that a mistyped IP address is not taken for a name.
func Valid(name string) bool { return len(name) <= maxLength && pattern.MatchString(name) }
