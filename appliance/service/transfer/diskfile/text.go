package diskfile

import (
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
)

// maxText bounds a descriptor, an OVF and a manifest. An OVF may hold licenses in many languages.
const maxText = 8 << 20

// readText returns the content of a text file in UTF-8, or "" for any other file. exact is false if
// the file is in neither UTF-8 nor UTF-16: then it was read as Latin-1.
func (c *fileContent) readText() (text string, exact bool, err error) {
	const glance = 64 // bytes that tell most images from text
	if c.size > maxText || c.device {
		return "", false, nil
	}
	for _, n := range []int64{glance, c.size} {
		data, err := c.read(0, n)
		if text, exact = decodeText(data); text == "" || strings.Contains(text, "\x00") {
			return "", false, err
		}
	}
	return text, exact, nil
}

func decodeText(data []byte) (text string, exact bool) {
	if decoded, err := textfile.Decode(data); err == nil {
		return trimPadding(string(decoded)), true
	}
	var latin1 strings.Builder
	for _, b := range data {
		latin1.WriteRune(rune(b))
	}
	return trimPadding(latin1.String()), false
}

// trimPadding removes what follows a text: zeroes, the end mark of DOS, and the rest of a longer version. QEMU
// leaves such a rest behind a zero when it rewrites a descriptor whose CID has become shorter.
func trimPadding(text string) string {
	const maxRest = 8 // the digits of a CID
	text = strings.TrimRight(text, "\x00\x1a")
	if lines, rest, found := strings.Cut(text, "\n\x00"); found && len(rest) <= maxRest {
		return lines + "\n"
	}
	return text
}

// describesDisks reports whether head is the start of an OVF or of a VMDK descriptor.
func describesDisks(head []byte) bool {
	text, _ := decodeText(head)
	return isOVF(text) || isDescriptor(text)
}

func largeTextError(c *fileContent) error {
	return api.Errorf(api.Invalid, "%s is larger than %s, which is the limit for a descriptor, an OVF or a manifest",
		c.name, api.FormatSize(maxText))
}
