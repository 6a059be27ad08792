package diskfile

import (
	"context"
	"path/filepath"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// isRawName reports whether only raw disks have such a name. Many published qcow2 files end in .img.
func isRawName(name string) bool {
	return slices.Contains([]string{".raw", ".dd", ".iso"}, strings.ToLower(filepath.Ext(name))) ||
		hasEnding(name, "-flat.vmdk")
}

// describeContainer names the format or the wrapping that the first bytes of a file suggest, or returns "".
func (h fileHead) describeContainer() string {
	for _, s := range formatSignatures {
		if h.has(s.at, s.text) {
			return "in the format " + string(s.format)
		}
	}
	return h.describeWrapping()
}

const ambiguousHint = "--format raw imports it as it is; otherwise give its format, or the file name extension of " +
	"that format"

func ambiguousError(name, content string) *api.Error {
	return api.Errorf(api.Invalid, "%s should be a raw disk, but its content seems to be %s", name, content).
		WithHint(ambiguousHint)
}

// checkUnambiguous refuses to detect another format in a device or in a file with a raw disk's name. The disk's guest
// decides what its first and last sectors hold.
func (j *importJob) checkUnambiguous(c *fileContent) error {
	if j.Format != "" || !c.device && !isRawName(c.base) {
		return nil
	}
	head, err := c.read(0, headSize)
	if err != nil {
		return err
	}
	if content := fileHead(head).describeContainer(); content != "" {
		return ambiguousError(c.name, content)
	}
	footer, err := vhdFooter(c)
	if err == nil && isFixedVHD(c, footer) {
		return ambiguousError(c.name, "in the format "+string(VHD))
	}
	return err
}

// unpackUnambiguous is unpack between two checks, since disk.raw.gz has the name of a raw disk only afterwards.
func (j *importJob) unpackUnambiguous(ctx context.Context, c *fileContent) (*fileContent, error) {
	if err := j.checkUnambiguous(c); err != nil {
		return nil, err
	}
	c, err := j.unpack(ctx, c)
	if err != nil {
		return nil, err
	}
	return c, j.checkUnambiguous(c)
}

// maxUnaccounted is how much may follow the last table or data of a sound file, such as the rest of a block.
const maxUnaccounted = 4 << 20

// checkAccounted refuses a file such as disk.img that was detected as a format whose tables end long before the file
// does. It is probably a raw disk whose guest has written such an image to it. A VHD always ends with its footer.
func (j *importJob) checkAccounted(c *fileContent, detected Format) error {
	rest := c.size - c.accounted
	if j.Format != "" || ByName(c.base) != Raw || detected == Raw || detected == VHD || rest <= maxUnaccounted {
		return nil
	}
	return api.Errorf(api.Invalid, "%s begins in the format %s, but its last %s are not part of that image: it may "+
		"be a raw disk", c.name, detected, api.FormatSize(rest)).WithHint(ambiguousHint)
}
