// Package textfile reads text files that users save: configuration, secrets and keys. It handles
// the byte order marks and encodings that editors and shells of other systems add invisibly.
package textfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Byte order marks.
var (
	bomUTF8    = []byte("\xef\xbb\xbf")
	bomUTF16LE = []byte("\xff\xfe")
	bomUTF16BE = []byte("\xfe\xff")
)

// EncodingError reports text in an unrecognized encoding.
type EncodingError struct {
	Line int  // line of the first byte that is not valid UTF-8
	Byte byte // that byte
}

// Error names the line and says how to convert the file.
func (e *EncodingError) Error() string {
	return fmt.Sprintf("line %d is not in UTF-8 (byte %#x); save the file as UTF-8, or: iconv -f WINDOWS-1252 -t UTF-8 FILE >NEW", e.Line, e.Byte)
}

// Decode returns data as UTF-8 without a byte order mark. It recognizes UTF-16, which Windows tools
// write, by its mark or by the zero bytes of ASCII characters. Other encodings give an
// EncodingError.
func Decode(data []byte) ([]byte, error) {
	text, err := toUTF8(data)
	if err != nil {
		return nil, err
	}
	if !bytes.ContainsRune(text, '\n') { // classic Mac OS line endings
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	return text, nil
}

func toUTF8(data []byte) ([]byte, error) {
	switch {
	case bytes.HasPrefix(data, bomUTF8):
		data = data[len(bomUTF8):]
	case bytes.HasPrefix(data, bomUTF16LE):
		return decode16(data[2:], binary.LittleEndian)
	case bytes.HasPrefix(data, bomUTF16BE):
		return decode16(data[2:], binary.BigEndian)
	case alternatesWithZeroes(data, 1):
		return decode16(data, binary.LittleEndian)
	case alternatesWithZeroes(data, 0):
		return decode16(data, binary.BigEndian)
	}
	for at := 0; at < len(data); {
		r, n := utf8.DecodeRune(data[at:])
		if r == utf8.RuneError && n == 1 {
			return nil, &EncodingError{Line: 1 + bytes.Count(data[:at], []byte("\n")), Byte: data[at]}
		}
		at += n
	}
	return data, nil
}

// alternatesWithZeroes reports whether exactly every second byte, from index first, is zero.
func alternatesWithZeroes(data []byte, first int) bool {
	if len(data) < 4 || len(data)%2 != 0 {
		return false
	}
	for i, b := range data {
		if (b == 0) != (i%2 == first) {
			return false
		}
	}
	return true
}

// decode16 refuses half a character, which a decoder would replace.
func decode16(data []byte, order binary.ByteOrder) ([]byte, error) {
	units := make([]uint16, len(data)/2)
	for i := range units {
		units[i] = order.Uint16(data[2*i:])
	}
	runes := utf16.Decode(units)
	again, good := utf16.Encode(runes), 0
	for good < len(units) && again[good] == units[good] {
		good++
	}
	if 2*good < len(data) {
		line := 1 + strings.Count(string(utf16.Decode(units[:good])), "\n")
		return nil, &EncodingError{Line: line, Byte: data[2*good]}
	}
	return []byte(string(runes)), nil
}

// Read reads and decodes a text file.
func Read(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	text, err := Decode(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}
