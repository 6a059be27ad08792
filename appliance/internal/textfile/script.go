package textfile

import (
	"bytes"
	"io"
	"os"
	"strings"
)

// maxShebang bounds the bytes that are read of a script's first line.
const maxShebang = 256

// ScriptNote returns a clause for the error of a command line, or "". It names the scripts among its words that
// were saved in a form that Linux does not run. The shell says only "not found" of those.
func ScriptNote(command string) (note string) {
	for word := range strings.FieldsSeq(command) {
		path := strings.Trim(word, `"';`)
		switch start := startOf(path); {
		case bytes.HasPrefix(start, []byte("#!")) && bytes.ContainsRune(firstLine(start), '\r'):
			note += "; " + path + " has Windows line endings: dos2unix converts it"
		case hasMarkedShebang(start):
			note += "; " + path + " has a byte order mark or is in UTF-16: dos2unix converts it"
		}
	}
	return note
}

func firstLine(text []byte) []byte {
	line, _, _ := bytes.Cut(text, []byte("\n"))
	return line
}

func hasMarkedShebang(start []byte) bool {
	for _, mark := range []string{"\xef\xbb\xbf#!", "\xff\xfe#\x00!", "\xfe\xff\x00#\x00!", "#\x00!", "\x00#\x00!"} {
		if bytes.HasPrefix(start, []byte(mark)) {
			return true
		}
	}
	return false
}

// startOf returns the start of the regular file at an absolute path, or nil.
func startOf(path string) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() == 0 || path[0] != '/' {
		return nil
	}
	file, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer func() { _ = file.Close() }()
	start, _ := io.ReadAll(io.LimitReader(file, maxShebang)) // a part will do
	return start
}
