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

func ambiguousError(name, content string) *api.Error {
	return api.Errorf(api.Invalid, "%s should be a raw disk, but its content seems to be %s", name, content).
		WithHint("--format raw imports it as it is; otherwise give its format, or the file name extension of that format")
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
