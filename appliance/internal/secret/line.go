package secret

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/textfile"
)

// maxLine bounds the bytes of a secret's line.
const maxLine = 8 << 10

// ReadLine returns the first line of r, without a byte order mark and its line ending. It changes nothing else, and
// refuses what it cannot pass on as it is. Its errors quote nothing of the secret.
func ReadLine(r io.Reader) (string, error) {
	data, err := terminal.ReadLine(io.LimitReader(r, maxLine+1))
	if err != nil {
		return "", fmt.Errorf("cannot be read: %w", err)
	}
	if len(data) > maxLine {
		return "", fmt.Errorf("has more than %d bytes", maxLine)
	}
	text, err := textfile.Decode(data)
	if err != nil {
		return "", errors.New("is not in UTF-8; save it as UTF-8, or: iconv -f WINDOWS-1252 -t UTF-8 FILE")
	}
	line := string(text)
	if bytes.ContainsRune(data, '\n') {
		line, _, _ = strings.Cut(line, "\n")
	}
	line = strings.TrimRight(line, "\r\n")
	if at := strings.IndexFunc(line, func(r rune) bool { return unicode.IsControl(r) && r != '\t' }); at >= 0 {
		return "", fmt.Errorf("has a control character at position %d; enter it as one line of text",
			1+utf8.RuneCountInString(line[:at]))
	}
	return line, nil
}

// Unseen describes what a user may not see in a secret, such as "ends with a space", or returns "".
func Unseen(secret string) string {
	for i, r := range []rune(secret) {
		if !unicode.IsPrint(r) {
			return fmt.Sprintf("has the invisible character %U at position %d", r, i+1)
		}
	}
	switch {
	case strings.HasSuffix(secret, " "):
		return "ends with a space"
	case strings.HasPrefix(secret, " "):
		return "begins with a space"
	}
	return ""
}
