package diskfile

import (
	"bytes"
	"context"
	"crypto/sha1" //nolint:gosec // older OVAs have no other checksum
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"hash"
	"io"
	"path"
	"regexp"
	"strings"

	"lunar/appliance/api"
)

// ovfManifest holds the checksums of an OVF package by the names of its files.
type ovfManifest map[string][]byte

// The lines of a manifest: "SHA256(NAME)= SUM" (DSP0243, "OVF package structure"), and what sha256sum prints.
var (
	taggedSum = regexp.MustCompile(`^(?i:SHA[\d-]+)\s*\((?P<name>.+)\)\s*=\s*(?P<sum>[[:xdigit:]]+)$`)
	plainSum  = regexp.MustCompile(`^(?P<sum>[[:xdigit:]]+)\s+\*?(?P<name>.+)$`)
)

// hashesBySize tells the algorithm by the bytes of a checksum.
var hashesBySize = map[int]func() hash.Hash{
	sha1.Size: sha1.New, sha256.Size: sha256.New, sha512.Size384: sha512.New384, sha512.Size: sha512.New,
}

func parseManifest(name, text string) (ovfManifest, error) {
	m := ovfManifest{}
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		file, sum := parseSumLine(line)
		if earlier, twice := m[file]; hashesBySize[len(sum)] == nil || twice && !bytes.Equal(earlier, sum) {
			return nil, api.Errorf(api.Invalid,
				"%s, line %d: the checksum is invalid, or conflicts with an earlier line", name, i+1).
				WithHint("copy it again; a line reads SHA256(NAME)= SUM, or with SHA1 or SHA512")
		}
		m[file] = sum
	}
	return m, nil
}

func parseSumLine(line string) (file string, sum []byte) {
	for _, form := range []*regexp.Regexp{taggedSum, plainSum} {
		if parts := form.FindStringSubmatch(line); parts != nil {
			if sum, err := hex.DecodeString(parts[form.SubexpIndex("sum")]); err == nil {
				return path.Clean(parts[form.SubexpIndex("name")]), sum
			}
		}
	}
	return "", nil
}

// readManifest returns the manifest of that name beside an OVF, or nil.
func readManifest(name string, open siblingOpener) (ovfManifest, error) {
	c, err := open(name)
	if err != nil || c == nil {
		return nil, err
	}
	if c.size > maxText {
		return nil, largeTextError(c)
	}
	text, _, err := c.readText()
	if err != nil {
		return nil, err
	}
	return parseManifest(c.name, text)
}

// matches reports whether a file has the checksum that m lists for it, which it must.
func (m ovfManifest) matches(ctx context.Context, c *fileContent) (bool, error) {
	h := hashesBySize[len(m[c.base])]()
	for r := buffered(c); ctx.Err() == nil; {
		if _, err := io.CopyN(h, r, streamChunk); errors.Is(err, io.EOF) {
			return bytes.Equal(h.Sum(nil), m[c.base]), nil
		} else if err != nil {
			return false, readError(c.name, err)
		}
	}
	return false, ctx.Err()
}

// verify refuses a file whose checksum differs. It reports whether m has one for it.
func (m ovfManifest) verify(ctx context.Context, c *fileContent) (listed bool, err error) {
	if m[c.base] == nil {
		return false, nil
	}
	if ok, err := m.matches(ctx, c); ok || err != nil {
		return true, err
	}
	hint := copyAgainHint
	if hasEnding(c.base, ".ovf") {
		hint = "copy it again; if you have edited it, remove its line from the .mf file"
	}
	return true, api.Errorf(api.Failed, "%s does not have the checksum that the manifest lists", c.name).
		WithHint("%s", hint).WithReason(api.WrongChecksum)
}
