// Package sitetoken writes and reads the text that an administrator carries from one cluster to another, to pair
// them. Its errors quote nothing of that text.
package sitetoken

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"

	"lunar/appliance/internal/textfile"
)

// Prefix begins each token. Then follows base64url of: the format (1 byte), the fingerprint (32), the secret (16),
// the addresses with a space between them, and the first 4 bytes of the SHA-256 of all that.
const Prefix = "lunar-site-"

const (
	format     = 1
	fixedBytes = 1 + sha256.Size + len(Secret{})
	sumBytes   = 4
	maxText    = 32 << 10 // bytes, with all that a mail may have added
)

var errCut = errors.New("the token was not copied completely")

// Secret authenticates the cluster that presents a token.
type Secret [16]byte

// Hash returns what may be stored of the secret.
func (s *Secret) Hash() string {
	sum := sha256.Sum256(append([]byte("lunar site token "), s[:]...))
	return hex.EncodeToString(sum[:])
}

// Token lets one cluster pair with the one that has made it.
type Token struct {
	Fingerprint [sha256.Size]byte // of the maker's key
	Secret      Secret
	Addresses   []string // of the maker, without spaces
}

// Text returns the token as one word.
func (t *Token) Text() string {
	b := append([]byte{format}, t.Fingerprint[:]...)
	b = append(b, t.Secret[:]...)
	b = append(b, strings.Join(t.Addresses, " ")...)
	sum := sha256.Sum256(b)
	return Prefix + base64.RawURLEncoding.EncodeToString(append(b, sum[:sumBytes]...))
}

// Parse reads the result of Text. It ignores what copying adds: spaces, line breaks, invisible characters, quotes,
// and the marks of a quoted mail.
func Parse(text string) (Token, error) {
	if len(text) > maxText {
		return Token{}, errors.New("the input is too long for a site token")
	}
	text = strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) || unicode.In(r, unicode.Cf, unicode.Quotation_Mark) || r == '`' || r == '>' {
			return -1
		}
		return r
	}, text)
	text, ok := strings.CutPrefix(text, Prefix)
	if !ok {
		return Token{}, fmt.Errorf("the input is not a site token, which begins with %q", Prefix)
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < fixedBytes+sumBytes {
		return Token{}, errCut
	}
	body := b[:len(b)-sumBytes]
	if sum := sha256.Sum256(body); !bytes.Equal(sum[:sumBytes], b[len(body):]) {
		return Token{}, errCut
	}
	if body[0] != format {
		return Token{}, errors.New("the token is from a later release of Lunar: upgrade this cluster")
	}
	return Token{
		Fingerprint: [sha256.Size]byte(body[1:]), Secret: Secret(body[1+sha256.Size:]),
		Addresses: strings.Fields(string(body[fixedBytes:])),
	}, nil
}

// Read returns the text of a file that holds a token, in any encoding that an editor may have given it.
func Read(r io.Reader) (string, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxText+1))
	if err == nil {
		data, err = textfile.Decode(data)
	}
	return string(data), err
}

// ReadPasted reads from a terminal until the lines make a token, or two in a row are empty. A terminal takes
// each CRLF for two line ends.
func ReadPasted(r io.Reader) (string, error) {
	lines := bufio.NewScanner(io.LimitReader(r, maxText+1))
	var text strings.Builder
	for empty := 0; empty < 2 && lines.Scan(); {
		line := lines.Bytes()
		text.Write(line)
		if _, err := Parse(text.String()); err == nil {
			break
		}
		if empty++; len(bytes.TrimSpace(line)) > 0 {
			empty = 0
		}
	}
	return text.String(), lines.Err()
}
